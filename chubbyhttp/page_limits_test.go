package chubbyhttp

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// When a configured limit, such as the maximum number of keys, makes a cell refuse calls, a node's
// HTTP status page and metrics name that limit.
func TestPagesReportReachedLimit(t *testing.T) {
	// The /readyz probe must also fail until the cell is below the limit again.
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1, func(o *chubby.Options) {
			o.Limits = chubby.Limits{TotalBytes: 1000, Entries: 5, Sessions: 4, Waiters: 1}
		})
		n := cell.Leader()
		h := Handler("", n)
		set := func(path string, size int) error {
			_, err := n.Set(t.Context(), path, make([]byte, size))
			return err
		}
		remove := func() error { return n.DeleteTree(t.Context(), "/x") }
		free := func(bytes int64) error {
			cell.SetFree(0, bytes)
			time.Sleep(2 * time.Second) // let the node measure the free space again
			return nil
		}
		session := func() (*chubby.Session, error) { return n.NewSession(t.Context(), chubby.SessionOptions{}) }
		s, err := session()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := s.Lock(t.Context(), "/l"); err != nil {
			t.Fatal(err)
		}
		var extra []*chubby.Session
		waits, stop := context.WithCancel(t.Context())
		defer stop()
		for i, tt := range []struct {
			limit, words string
			fill         func() error
			call         func() error
			cause        error
			relieve      func() error
		}{
			{
				"MinFreeDisk", "writes that add data are refused: the disk of " + n.Status().ID + " has 60 MB left",
				func() error { return free(60e6) }, func() error { return set("/x/y", 1) }, chubby.ErrNoSpace, func() error { return free(7e9) },
			},
			{
				"MinFreeDisk", "all writes, new locks and new sessions are refused: the disk of " + n.Status().ID + " has 1.0 MB left",
				func() error { return free(1e6) }, func() error { _, err := session(); return err }, chubby.ErrNoSpace, func() error { return free(7e9) },
			},
			{
				"TotalBytes", "writes that add data are refused: the cell has 1.0 kB, and Limits.TotalBytes is 1.0 kB",
				func() error { return set("/x/y", 1000) }, func() error { return set("/x/z", 1) }, chubby.ErrNoSpace, remove,
			},
			{
				"Entries", "writes that add data are refused: there are 5 entries, and Limits.Entries is 5",
				func() error {
					return errors.Join(set("/x/1", 1), set("/x/2", 1), set("/x/3", 1), set("/x/4", 1))
				},
				func() error { return set("/x/z", 1) }, chubby.ErrNoSpace, remove,
			},
			{
				"Sessions", "new sessions are refused: there are 4, and Limits.Sessions is 4",
				func() error {
					for range 2 {
						s, err := session()
						if err != nil {
							return err
						}
						extra = append(extra, s)
					}
					return nil
				},
				func() error { _, err := session(); return err }, chubby.ErrOverloaded,
				func() error { return errors.Join(extra[0].Close(t.Context()), extra[1].Close(t.Context())) },
			},
			{
				"Waiters", "calls that would wait for a lock are refused: there are 1, and Limits.Waiters is 1",
				func() error {
					go s.Lock(waits, "/l")
					synctest.Wait()
					return nil
				},
				func() error { _, err := s.Lock(t.Context(), "/l"); return err }, chubby.ErrOverloaded,
				func() error { stop(); time.Sleep(time.Second); return nil },
			},
		} {
			check := func(first string, code int, reached string) {
				t.Helper()
				time.Sleep(2 * time.Second) // let the cached page expire
				if line, _, _ := strings.Cut(get(h, "/", "").Body.String(), "\n"); !strings.HasPrefix(line, first) || code != 200 && !strings.Contains(line, tt.words) {
					t.Errorf("%s: the page begins with %q", tt.limit, line)
				}
				if w := get(h, "/readyz", ""); w.Code != code || code != 200 && !strings.Contains(w.Body.String(), tt.words) {
					t.Errorf("%s: readyz says %d %s", tt.limit, w.Code, w.Body)
				}
				sample := fmt.Sprintf("chubby_limit_reached{cell=\"test\",limit=%q} %s\n", tt.limit, reached)
				if text := get(h, "/metrics", "").Body.String(); !strings.Contains(text, sample) {
					t.Errorf("the metrics have no %s", sample)
				}
			}
			if err := tt.fill(); err != nil {
				t.Fatalf("%s: %v", tt.limit, err)
			}
			// The cell is still healthy, because it has refused no call yet and the limit may be
			// reached only briefly.
			check("HEALTHY", 200, "0")
			if i%2 == 0 {
				time.Sleep(5 * time.Second)
			} else if err := tt.call(); !errors.Is(err, tt.cause) {
				t.Errorf("%s: the call returns %v, want %v", tt.limit, err, tt.cause)
			}
			check("REFUSES CALLS", 503, "1")
			if err := tt.call(); !errors.Is(err, tt.cause) {
				t.Errorf("%s: the call returns %v, want %v", tt.limit, err, tt.cause)
			}
			if err := tt.relieve(); err != nil {
				t.Fatalf("%s: %v", tt.limit, err)
			}
			check("HEALTHY", 200, "0")
		}
	})
}
