package main

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// A node ends when its driver is killed, also one that stands still and so cannot see its input
// end. The node's log is a pipe, which ends when nobody can write to it any more.
func TestNodesEndWithTheirDriver(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	for _, mode := range []string{driverArgument, frozenArgument} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			log := filepath.Join(t.TempDir(), "log")
			if err := syscall.Mkfifo(log, 0o600); err != nil {
				t.Skip("no named pipes here: ", err)
			}
			out, err := os.OpenFile(log, os.O_RDONLY|syscall.O_NONBLOCK, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer out.Close()
			driver := exec.CommandContext(t.Context(), os.Args[0], mode, log)
			stdin, err := driver.StdinPipe()
			if err != nil {
				t.Fatal(err)
			}
			defer stdin.Close()
			stdout, err := driver.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := driver.Start(); err != nil {
				t.Fatal(err)
			}
			_, err = io.ReadFull(stdout, make([]byte, len("open\n")))
			driver.Process.Kill()
			driver.Wait()
			if err != nil {
				t.Fatalf("the driver did not start a node: %v", err)
			}
			if err := out.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
				t.Fatal(err)
			}
			if _, err := io.Copy(io.Discard, out); err != nil {
				t.Errorf("the node lives on without its driver: %v", err)
			}
		})
	}
}
