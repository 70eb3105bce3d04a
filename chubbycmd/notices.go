package chubbycmd

import (
	"fmt"
	"io"
	"os"
	"reflect"
	"regexp"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxQueuedNotices   = 100                    // further notices are dropped
	noticeTimeout      = 200 * time.Millisecond // the wait for one notice to be written
	noticeFlushTimeout = 2 * time.Second        // the wait for the remaining notices at the end
)

// queuedNotice is a message for stderr.
type queuedNotice struct {
	text    string
	written chan struct{}
}

// notify prints one of the command's own messages to stderr.
func (c *invocation) notify(format string, args ...any) {
	text := hideURLPasswords(fmt.Sprintf(format, args...))
	if c.notices == nil {
		fmt.Fprint(c.stderr, text)
		return
	}
	n := queuedNotice{text, make(chan struct{})}
	stalled := len(c.notices) > 0
	select {
	case c.notices <- n:
	default:
	}
	if stalled {
		return
	}
	// The wait keeps the notice ahead of the output of a program that starts next.
	select {
	case <-n.written:
	case <-time.After(noticeTimeout):
	}
}

var urlPasswordPattern = regexp.MustCompile(`(?i)((?:postgres|postgresql|mysql|mariadb):/+[^\s:/]*:)[^\n/]*\S*(@)|([?&]password=)[^\s&]+`)

// hideURLPasswords removes the passwords of databases, because an error quotes a URL that is in the wrong place,
// such as --addrs in place of --mirror.
func hideURLPasswords(text string) string {
	return urlPasswordPattern.ReplaceAllString(text, "$1${3}PASSWORD$2")
}

// queueNotices makes one goroutine write all notices, in their order. Otherwise a stalled reader of
// stderr would make the command renew a lock under which nothing runs, and ignore signals.
//
// stop waits for that goroutine, but not forever, because a blocked Write cannot be interrupted. The
// goroutine then exits when that Write returns.
func (c *invocation) queueNotices() (stop func()) {
	c.serializeStderr()
	c.notices = make(chan queuedNotice, maxQueuedNotices)
	stopping, done := make(chan struct{}), make(chan struct{})
	var abandoned atomic.Bool
	go func() {
		defer close(done)
		for !abandoned.Load() {
			select {
			case n := <-c.notices:
				fmt.Fprint(c.stderr, n.text)
				close(n.written)
			case <-stopping:
				if len(c.notices) == 0 {
					return
				}
			}
		}
	}()
	return func() {
		close(stopping)
		select {
		case <-done:
		case <-time.After(noticeFlushTimeout):
			abandoned.Store(true)
		}
	}
}

// serializeStderr keeps notices and the program's output from calling the caller's writer at the same
// time. A file needs no help, and must stay a file so that the program inherits it.
func (c *invocation) serializeStderr() {
	if _, isFile := c.stderr.(*os.File); isFile || c.stderr == nil {
		return
	}
	serial := &serialWriter{w: c.stderr}
	if reflect.ValueOf(c.stderr).Comparable() && c.stdout == c.stderr {
		c.stdout = serial
	}
	c.stderr = serial
}

// serialWriter lets one Write at a time through to w.
type serialWriter struct {
	mu sync.Mutex
	w  io.Writer
}

func (s *serialWriter) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.w.Write(p)
}
