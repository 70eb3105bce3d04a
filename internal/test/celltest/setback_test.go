package celltest

import (
	"errors"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/frontend/health"
	"github.com/chubbygo/chubby/internal/hook"
)

// The disk of a member is set back to an older copy while another member is down, so that every write since was acknowledged by two
// disks, one of them this one. The cell does not count on it any more: it waits for the third member, and nothing is lost. That holds for a
// follower, of which the leader knows what it acknowledged, and for the one that led before.
func TestDiskSetBack(t *testing.T) {
	for _, led := range []bool{false, true} {
		t.Run("led="+strconv.FormatBool(led), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disks := make(map[string]*hook.Disk)
				cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) {
					if disks[o.ID] == nil {
						disks[o.ID] = new(hook.Disk)
					}
					o.Hooks.Disk = disks[o.ID]
				})
				lead := cell.Leader()
				old := cell.Index(lead)
				if !led {
					old = (old + 1) % 3
				}
				id := cell.Node(old).Status().ID
				mustSet(t, lead, "/f", "old")
				copied := disks[id].Copy()
				mustSet(t, lead, "/f", "new")
				if led {
					time.Sleep(time.Second) // the others hear that it is committed
					cell.Crash(old)
				} else {
					cell.Stop(old)
				}
				lead = cell.Leader()
				third := 3 - old - cell.Index(lead)
				if !led {
					cell.Restart(old)
					cell.Stop(third)
					mustSet(t, cell.Node(old), "/f", "newest") // on the disks of these two only
					cell.Stop(old)
				}
				disks[id] = copied
				cell.Restart(old)
				back := cell.Node(old)
				select {
				case <-back.Done():
				case <-time.After(10 * time.Second):
					t.Fatal("the node goes on")
				}
				if !errors.Is(back.Err(), chubby.ErrCorrupt) {
					t.Errorf("it stopped with %v", back.Err())
				}
				if _, err := chubby.Open(chubby.Options{ID: id, Cell: "test", Hooks: &hook.Hooks{Disk: copied}}); !errors.Is(err, chubby.ErrCorrupt) {
					t.Errorf("the directory is opened again: %v", err)
				}
				if !led {
					if _, err := lead.Set(within(t, 10*time.Second), "/f", []byte("x")); !errors.Is(err, chubby.ErrNoQuorum) && !errors.Is(err, chubby.ErrNoLeader) {
						t.Errorf("with one disk that counts of three: %v", err)
					}
					cell.Restart(third)
				}
				want := map[bool]string{true: "new", false: "newest"}[led]
				if e, err := lead.Get(within(t, time.Minute), "/f"); err != nil || led && string(e.Data) != want {
					t.Errorf("Get = %q, %v, want %q", e.Data, err, want)
				}
				answers, err := lead.Probe(within(t, time.Minute))
				if err != nil {
					t.Fatal(err)
				}
				r := health.Judge(answers, health.View{Now: time.Now()})
				if !slices.ContainsFunc(r.Findings, func(f health.Finding) bool {
					return f.Kind == health.LostDisk && slices.Contains(f.Type, "chubby replace "+id)
				}) {
					t.Errorf("nobody names %s: %+v", id, r.Findings)
				}
				disks[id] = nil
				cell.Wipe(old, false)
				cell.Restart(old)
				if err := lead.ReplaceMember(within(t, time.Minute), id, nil); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
