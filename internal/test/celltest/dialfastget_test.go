package celltest

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A client that only calls FastGet keeps its member through a short partition, and leaves it in a long one.
func TestFastGetLeavesCutOffMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		if _, err := cell.Leader().Set(t.Context(), "/key", []byte("old")); err != nil {
			t.Fatal(err)
		}
		client := cell.Dial()
		ctx, cancel := context.WithCancel(t.Context())
		client.Watch(ctx, "/key", chubby.WatchOptions{}) // shows which member gets the calls
		home := slices.IndexFunc(cell.Nodes(), func(n *chubby.Node) bool { return n.Status().Watchers > 0 })
		cancel()
		time.Sleep(2 * time.Second)

		cell.Partition([]int{home})
		began := time.Now()
		if _, err := cell.Node((home+1)%3).Set(t.Context(), "/key", []byte("new")); err != nil {
			t.Fatal(err)
		}
		for value := "old"; value == "old" && time.Since(began) < time.Minute; time.Sleep(time.Second) {
			e, err := client.FastGet(t.Context(), "/key")
			if err != nil {
				t.Fatal(err)
			}
			value = string(e.Data)
		}
		if took := time.Since(began); took < 15*time.Second || took > 30*time.Second {
			t.Errorf("FastGet returned the old value for %v, want about 20 s", took)
		}
	})
}
