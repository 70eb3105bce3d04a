package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// fullCell is a cell with a small quota, whose remote clients share one log.
type fullCell struct {
	*chubbytest.Cell
	t       *testing.T
	running sync.WaitGroup

	mu    sync.Mutex
	lines []string
}

func newFullCell(t *testing.T, limits chubby.Limits) *fullCell {
	c := &fullCell{t: t, Cell: chubbytest.NewCell(t, 1, func(o *chubby.Options) { o.Limits = limits })}
	t.Cleanup(c.running.Wait)
	return c
}

func (c *fullCell) Write(line []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lines = append(c.lines, string(line))
	return len(line), nil
}

func (c *fullCell) dial() *chubby.Client {
	return c.DialWith(func(o *chubby.DialOptions) { o.Logger = slog.New(slog.NewTextHandler(c, nil)) })
}

func (c *fullCell) fill() {
	for i := 0; ; i++ {
		if _, err := c.Node(0).Set(c.t.Context(), fmt.Sprint("/data/", i), make([]byte, 30_000)); errors.Is(err, chubby.ErrNoSpace) {
			return
		} else if err != nil {
			c.t.Fatal(err)
		}
	}
}

// wantWarnings waits for a minute, and checks that a few lines have the message and name the cause.
func (c *fullCell) wantWarnings(message string, cause error) {
	c.t.Helper()
	time.Sleep(time.Minute)
	c.mu.Lock()
	defer c.mu.Unlock()
	found := 0
	for _, line := range c.lines {
		if strings.Contains(line, fmt.Sprintf("level=WARN msg=%q", message)) && strings.Contains(line, cause.Error()) {
			found++
		}
	}
	if found == 0 || found > 10 {
		c.t.Errorf("%d warnings say %q and %q, want 1 to 10:\n%s", found, message, cause, strings.Join(c.lines, ""))
	}
}

// In a full cell, Shards warns that the parts of a crashed instance cannot move, and moves them when there is room.
func TestShardsWarnInFullCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newFullCell(t, chubby.Limits{TotalBytes: 100_000})
		var parts atomic.Int32
		clients := []*chubby.Client{cell.dial(), cell.dial()}
		for i, client := range clients {
			shards, err := recipes.NewShards(client, "/tenants", recipes.Numbered(12))
			if err != nil {
				t.Fatal(err)
			}
			cell.running.Go(func() {
				_ = shards.Run(t.Context(), recipes.Instance{ID: fmt.Sprint(i)}, func(ctx context.Context, _ string, _ chubby.Sequencer) error {
					parts.Add(1)
					defer parts.Add(-1)
					<-ctx.Done()
					return nil
				})
			})
			time.Sleep(2 * time.Second)
		}
		cell.fill()
		cell.CrashClient(clients[0])
		cell.wantWarnings("write refused", chubby.ErrNoSpace)
		if n := parts.Load(); n != 6 {
			t.Errorf("%d parts run in the full cell, want the survivor's own 6", n)
		}
		if err := cell.Node(0).Delete(t.Context(), "/data/0"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if n := parts.Load(); n != 12 {
			t.Errorf("%d parts run after a deletion, want 12", n)
		}
	})
}

// RunMember retries without an error at each limit, so its client warns.
func TestGroupMemberWarnsInFullCell(t *testing.T) {
	for message, test := range map[string]struct {
		limits chubby.Limits
		cause  error
	}{
		"write refused":   {chubby.Limits{TotalBytes: 100_000}, chubby.ErrNoSpace},
		"session refused": {chubby.Limits{TotalBytes: 100_000, Sessions: 4}, chubby.ErrOverloaded},
	} {
		synctest.Test(t, func(t *testing.T) {
			cell := newFullCell(t, test.limits)
			group, err := recipes.NewGroup(cell.dial(), "/web")
			if err != nil {
				t.Fatal(err)
			}
			cell.fill()
			for range test.limits.Sessions {
				_, _ = cell.Node(0).NewSession(t.Context(), chubby.SessionOptions{}) // the last ones are refused
			}
			cell.running.Go(func() { _ = group.RunMember(t.Context(), "a", []byte("10.0.0.1:80"), nil) })
			cell.wantWarnings(message, test.cause)
		})
	}
}

// A scheduler drops the error of a Locker, so the client warns of the skipped job.
func TestLockerWarnsInFullCell(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := newFullCell(t, chubby.Limits{TotalBytes: 100_000})
		locker, err := recipes.NewLocker[recipes.Unlocker](cell.dial(), "/jobs", time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		cell.fill()
		if _, err := locker.Lock(t.Context(), "report"); !errors.Is(err, chubby.ErrNoSpace) {
			t.Errorf("got %v, want ErrNoSpace", err)
		}
		cell.wantWarnings("write refused", chubby.ErrNoSpace)
	})
}
