package elections_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// Close keeps a lock whose context the program has asked for, until the program releases it or the lease ends.
func TestCloseWaitsForUnlock(t *testing.T) {
	type release func(context.Context) error
	for name, c := range map[string]struct {
		lock    string
		acquire func(*testing.T, *chubby.Client) (context.Context, release)
	}{
		"Lock": {path, func(t *testing.T, c *chubby.Client) (context.Context, release) {
			l, err := c.Lock(t.Context(), path)
			must(t, err)
			return l.Context(), l.Unlock
		}},
		"Campaign": {path, func(t *testing.T, c *chubby.Client) (context.Context, release) {
			l, err := c.Campaign(t.Context(), path, nil)
			must(t, err)
			return l.Context(), l.Resign
		}},
		"Semaphore": {"/seats/permit/0", func(t *testing.T, c *chubby.Client) (context.Context, release) {
			seats, _ := recipes.NewSemaphore(c, "/seats", 1)
			p, err := seats.Acquire(t.Context())
			must(t, err)
			return p.Context(), p.Release
		}},
		"Handle.Release": {path, func(t *testing.T, c *chubby.Client) (context.Context, release) {
			h, l := acquireByHandle(t, c)
			return l.Context(), h.Release
		}},
		"Handle.Close": {path, func(t *testing.T, c *chubby.Client) (context.Context, release) {
			h, l := acquireByHandle(t, c)
			return l.Context(), h.Close
		}},
	} {
		for _, holder := range []string{"node", "remote client"} {
			for _, drain := range []time.Duration{300 * time.Millisecond, 7 * time.Second} {
				if name != "Lock" && (holder == "node" || drain > time.Second) {
					continue // The calls differ only in how they release.
				}
				bubble(t, fmt.Sprintf("%s on a %s drains for %v", name, holder, drain), func(t *testing.T) {
					cell, d := chubbytest.NewCell(t, 3), &drainer{drain: drain}
					client := cell.Node(0).Client
					if holder != "node" {
						client = cell.Dial()
					}
					held, release := c.acquire(t, client)
					go func() {
						defer release(held)
						_ = d.run(held)
					}()
					stopping, waiting := d.handOver(t, cell.Node(1).Client, c.lock, func() { _ = client.Close() })
					if limit := min(drain, 5*time.Second) + time.Second; stopping > limit || drain < 5*time.Second && waiting > limit {
						t.Errorf("Close took %v, and the next holder waited for %v; want at most %v", stopping, waiting, limit)
					}
				})
			}
		}
	}
}

func acquireByHandle(t *testing.T, c *chubby.Client) (*chubby.Handle, *chubby.Lock) {
	s, err := c.NewSession(t.Context(), chubby.SessionOptions{})
	must(t, err)
	h, err := s.OpenHandle(t.Context(), path, chubby.HandleOptions{Create: true, Write: true})
	must(t, err)
	l, err := h.Acquire(t.Context(), chubby.Exclusive)
	must(t, err)
	return h, l
}

// Close names the lock whose Unlock it has waited for, and no other.
func TestCloseLogsMissingUnlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		client := chubbytest.NewCell(t, 1).DialWith(func(o *chubby.DialOptions) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		_, err := client.Lock(t.Context(), "/unused")
		must(t, err)
		l, err := client.Lock(t.Context(), "/forgotten")
		must(t, err)
		must(t, l.Context().Err())
		must(t, client.Close())
		if want := `path=/forgotten cure="call Unlock or Resign`; !strings.Contains(log.String(), want) {
			t.Errorf("the log lacks %s:\n%s", want, log.String())
		}
	})
}

// These programs never call Unlock, and their locks still move at once.
func TestCloseFreesLockWithoutWork(t *testing.T) {
	for name, hold := range map[string]func(*testing.T, *chubby.Client, *chubby.Session){
		"the context is unused": func(t *testing.T, _ *chubby.Client, s *chubby.Session) {
			_, err := s.Lock(t.Context(), path)
			must(t, err)
		},
		"the session is closed": func(t *testing.T, _ *chubby.Client, s *chubby.Session) {
			l, err := s.Lock(t.Context(), path)
			must(t, err)
			must(t, l.Context().Err())
			must(t, s.Close(t.Context()))
		},
		"the lock has ended": func(t *testing.T, _ *chubby.Client, s *chubby.Session) {
			l, err := s.Lock(t.Context(), path, chubby.MaxHold(100*time.Millisecond))
			must(t, err)
			<-l.Context().Done()
		},
		"the function of WithLock closes": func(t *testing.T, c *chubby.Client, s *chubby.Session) {
			_ = s.WithLock(t.Context(), path, func(_ context.Context, l *chubby.Lock) error { return errors.Join(l.Context().Err(), c.Close()) })
		},
		"the holder of a barrier closes": func(t *testing.T, c *chubby.Client, _ *chubby.Session) {
			barrier, _ := recipes.NewBarrier(c, path)
			h, err := barrier.Hold(t.Context())
			must(t, err)
			must(t, h.Context().Err())
		},
	} {
		bubble(t, name, func(t *testing.T) {
			cell := chubbytest.NewCell(t, 1)
			client := cell.Dial()
			s, err := client.NewSession(t.Context(), chubby.SessionOptions{})
			must(t, err)
			began := time.Now()
			hold(t, client, s)
			must(t, client.Close())
			if _, err := cell.Node(0).Lock(t.Context(), path); err != nil || time.Since(began) > time.Second {
				t.Errorf("got %v after %v, want the lock at once", err, time.Since(began))
			}
		})
	}
}
