package celltest

import (
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
)

// A node with a relative Dir keeps using the same directory after the program changes its working
// directory, even when it reopens files after a fault.
func TestRelativeDirSurvivesChdir(t *testing.T) {
	home := t.TempDir()
	t.Chdir(home)
	var full atomic.Bool
	o := chubby.Options{Dir: "data", Hooks: &hook.Hooks{Storage: func(op string) error {
		if op == "snapshot" && full.Load() {
			return errors.New("no space left on device")
		}
		return nil
	}}}
	n, err := chubby.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	t.Chdir(t.TempDir())
	ctx := within(t, time.Minute)
	for _, fails := range []bool{true, false} {
		full.Store(fails)
		if _, err := n.Set(ctx, "/a", nil); err != nil {
			t.Fatal(err)
		}
		if err := n.Snapshot(ctx); fails != (err != nil) {
			t.Fatalf("a snapshot of which writes fail (%v): %v", fails, err)
		}
	}
	if left, err := os.ReadDir("."); err != nil || len(left) > 0 {
		t.Errorf("in the new working directory are %v, %v", left, err)
	}
}
