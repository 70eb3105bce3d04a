package chubbycmd

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// stalledWriter blocks each Write until resume is closed.
type stalledWriter struct {
	resume chan struct{}
	text   strings.Builder
}

func (w *stalledWriter) Write(p []byte) (int, error) {
	<-w.resume
	return w.text.Write(p)
}

// While stderr is stalled, notices do not block the command, and the oldest are kept in their order
// until the command returns.
func TestNoticesQueueWhileStderrIsStalled(t *testing.T) {
	for name, kept := range map[string]int{"resumes in time": 1 + maxQueuedNotices, "resumes too late": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &stalledWriter{resume: make(chan struct{})}
				c := &invocation{stderr: w}
				stop, began, want := c.queueNotices(), time.Now(), ""
				for i := range 2 * maxQueuedNotices {
					c.notify("%d\n", i)
					if i < kept {
						want += fmt.Sprintln(i)
					}
				}
				if took := time.Since(began); took > 2*noticeTimeout {
					t.Errorf("the notices took %v", took)
				}
				if kept == 1 {
					stop()
					close(w.resume)
					synctest.Wait()
				} else {
					close(w.resume)
					stop()
				}
				if got := w.text.String(); got != want {
					t.Errorf("got %q, want %q", got, want)
				}
			})
		})
	}
}

// Notices and a program's output may share a writer that is not safe for concurrent use.
func TestNoticesAndProgramShareOneWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		c := &invocation{stdout: &out, stderr: &out}
		stop := c.queueNotices()
		for range 50 {
			go fmt.Fprint(c.stdout, "o")
			go fmt.Fprint(c.stderr, "e")
			c.notify("n")
		}
		synctest.Wait()
		stop()
		if out.Len() != 150 {
			t.Errorf("got %d bytes, want 150", out.Len())
		}
	})
}
