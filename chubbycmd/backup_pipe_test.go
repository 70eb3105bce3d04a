package chubbycmd

import (
	"context"
	"errors"
	"io/fs"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// nonblockingPipe fails with EAGAIN when its buffer is full, like a named pipe on macOS.
type nonblockingPipe chan byte

func (pipe nonblockingPipe) Write(p []byte) (int, error) {
	for i, b := range p {
		select {
		case pipe <- b:
		default:
			return i, &fs.PathError{Op: "write", Path: "pipe", Err: syscall.EAGAIN}
		}
	}
	return len(p), nil
}

// A backup waits for the slow reader of a full pipe, until the command is cancelled.
func TestBackupWaitsForRoomInPipe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		const text = "a whole backup"
		pipe, read := make(nonblockingPipe, 4), make(chan string)
		go func() {
			var got []byte
			for range len(text) {
				time.Sleep(10 * time.Millisecond)
				got = append(got, <-pipe)
			}
			read <- string(got)
		}()
		w := pollingWriter{ctx, pipe}
		if n, err := w.Write([]byte(text)); n != len(text) || err != nil {
			t.Fatalf("wrote %d of %d bytes: %v", n, len(text), err)
		}
		if got := <-read; got != text {
			t.Errorf("read %q, want %q", got, text)
		}
		if n, err := w.Write([]byte(text)); n != cap(pipe) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("without a reader, wrote %d bytes: %v", n, err)
		}
	})
}
