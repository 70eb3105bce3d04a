package chubbycmd

import (
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/shellenv"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// TestMain lets tests start this test binary as a subprocess that acts as the chubby command-line
// tool.
func TestMain(m *testing.M) {
	// With the argument "heartbeat", the binary instead acts as a user's program to run under a
	// lock.
	switch {
	case filepath.Base(os.Args[0]) == "chubby":
		os.Exit(Main(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
	case len(os.Args) > 1 && os.Args[1] == "chubby":
		os.Exit(Main(os.Args[2:], os.Stdin, os.Stdout, os.Stderr))
	case len(os.Args) > 1 && os.Args[1] == "heartbeat":
		heartbeat()
	}

	shellenv.Hide()
	home, err := os.MkdirTemp("", "chubbycmd")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(home)
	os.Setenv("HOME", home)

	// On Linux, package os forks once without the ForkLock on which freeAddr relies. Let it do so now.
	_, _ = os.FindProcess(os.Getpid())

	// The parallel tests mostly wait for leases and elections. The flag -parallel overrides this.
	if err := flag.Set("test.parallel", "4"); err != nil {
		panic(err)
	}
	slow.CollectGarbageLessOften()
	m.Run()
}

// heartbeat writes its lock generation, process ID and parent's ID to file descriptor 3 every
// millisecond. It ignores SIGTERM, and exits when a write fails.
func heartbeat() {
	signal.Ignore(syscall.SIGTERM)
	out := os.NewFile(3, "out")
	line := []byte(fmt.Sprintln(os.Getenv("CHUBBY_GENERATION"), os.Getpid(), os.Getppid()))
	for {
		if _, err := out.Write(line); err != nil {
			os.Exit(1)
		}
		time.Sleep(time.Millisecond)
	}
}

// freeAddr returns a loopback address at which nobody listens. It leaves a connection in TIME_WAIT
// there, so for a minute Linux gives the port to no other test that listens on port 0.
func freeAddr(t *testing.T) string {
	t.Helper()
	if runtime.GOOS == "linux" {
		// A child that another test forks now would keep the listener open until its exec. On other
		// systems package net takes this lock itself.
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	server.Close() // the side that closes first goes into TIME_WAIT
	_, _ = io.Copy(io.Discard, client)
	return l.Addr().String()
}
