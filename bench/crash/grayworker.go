//go:build linux

package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbycmd"
)

const (
	writeInterval = 200 * time.Millisecond
	writeTimeout  = 2 * time.Second
)

// writeLoad counts the writes that a worker makes during a gray failure.
type writeLoad struct{ written, failed atomic.Int64 }

// run starts a write in each writeInterval, whether or not the earlier ones have ended. Every
// fourth write needs large packets. It runs until the worker exits.
func (w *writeLoad) run(client *chubby.Client, path string) {
	for {
		for _, size := range []int{16 << 10, 100, 100, 100} {
			go w.write(client, path, size)
			time.Sleep(writeInterval)
		}
	}
}

func (w *writeLoad) write(client *chubby.Client, path string, size int) {
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	if _, err := client.Set(ctx, path, make([]byte, size)); err != nil {
		w.failed.Add(1)
	} else {
		w.written.Add(1)
	}
}

// runStatusCommand returns what "chubby status" prints on the worker's machine.
func runStatusCommand(s settings) string {
	file := filepath.Join(s.Lab, "secret-"+s.Machine)
	check(os.WriteFile(file, secret, 0o600))
	check(os.Setenv("CHUBBY_SECRET_FILE", file))
	check(os.Setenv("CHUBBY_ADDRS", s.Peers[s.Machine]))
	var out strings.Builder
	chubbycmd.Main([]string{"status"}, strings.NewReader(""), &out, &out) // the text says more than the exit code
	return out.String()
}
