package celltest

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/frontend/health"
)

// Machines are replaced one after the other with empty disks, each as soon as the last one is ready and the verdict is HEALTHY. In the end
// all three are new, and the cell has never lost its majority.
func TestReplacingMachinesOneByOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, calm, func(o *chubby.Options) { o.AutoReplace = 12 * time.Second })
		cell.Leader()
		for i := range 3 {
			cell.Wipe(i, false)
			cell.Restart(i)
			fresh := cell.Node(i)
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			if err := fresh.WaitReady(ctx); err != nil {
				t.Fatal(err)
			}
			votes := func() bool {
				members, err := fresh.Members(ctx)
				if err != nil {
					t.Fatal(err)
				}
				return slices.ContainsFunc(members, func(m chubby.Member) bool { return m.ID == fresh.Status().ID && m.Voter })
			}
			if !fresh.Status().Ready || !votes() {
				t.Fatalf("%s is ready: %v, and votes: %v", fresh.Status().ID, fresh.Status().Ready, votes())
			}
			for ctx.Err() == nil {
				if answers, err := fresh.Probe(ctx); err != nil {
					t.Fatal(err)
				} else if health.Judge(answers, health.View{Now: time.Now()}).OK() {
					break
				}
				time.Sleep(100 * time.Millisecond)
			}
			if _, err := fresh.Set(ctx, "/f", []byte{byte(i)}); err != nil {
				t.Fatalf("after the replacement of machine %d: %v", i, err)
			}
			cancel()
		}
	})
}

// While a machine is being replaced, from the moment at which its new disk asks to the one at which it votes, nobody's verdict is HEALTHY.
func TestReplacementIsNotHealthy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.AutoReplace = 12 * time.Second })
		lead := cell.Leader()
		i := (cell.Index(lead) + 1) % 3
		id := cell.Node(i).Status().ID
		cell.Wipe(i, false)
		time.Sleep(5 * time.Second) // its silence is noticed
		cell.Restart(i)
		for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(17 * time.Millisecond) {
			answers, err := lead.Probe(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			report := health.Judge(answers, health.View{Now: time.Now()})
			if slices.ContainsFunc(lead.Status().Members, func(m chubby.Member) bool { return m.ID == id && m.Voter && m.LastContact < time.Second }) {
				return
			}
			if report.OK() {
				t.Fatalf("%v after its start %s has no vote, and the verdict is\n%s", time.Since(began), id, report.Text())
			}
		}
		t.Error("it has no vote after a minute")
	})
}
