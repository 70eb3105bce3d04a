package celltest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// In a two-node cell with an external tie-breaker, each node's status tells the operator whether
// both nodes have the newest writes, or which one does.
func TestWitnessStatusNamesNodesWithNewestWrites(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	r := &register{takes: 5 * time.Millisecond}
	inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
		time.Sleep(time.Minute)
		want := func(i int, answers, alone float64, holders ...string) {
			t.Helper()
			n := cell.Node(i)
			w := n.Status().Witness
			if !w.Set || !w.Votes || !slices.Equal(w.Holders, holders) || w.Trouble == "" != (answers == 1) || w.Since.IsZero() {
				t.Errorf("n%d says %+v, want %v", i, w, holders)
			}
			if got := [2]float64{metric(n, "witness_answers", ""), metric(n, "witness_alone", "")}; got != [2]float64{answers, alone} {
				t.Errorf("n%d measures %v", i, got)
			}
		}
		want(0, 1, 0, "n0", "n1")
		want(1, 1, 0, "n0", "n1")
		cell.Crash(1)
		mustSet(t, cell.Node(0), "/a", "alone")
		since := time.Now()
		time.Sleep(time.Minute)
		want(0, 1, 1, "n0")
		if d := cell.Node(0).Status().Witness.Since.Sub(since).Abs(); d > time.Second {
			t.Errorf("n0 is alone since %v too much or little", d)
		}
		cell.Crash(0)
		cell.Restart(1)
		time.Sleep(10 * time.Second)
		want(1, 1, 0, "n0")
		// n1 missed writes and has restarted alone, so it must tell the operator to start n0.
		if w, want := cell.Node(1).Status().Waits, "n0 alone has the newest writes, since "+since.UTC().Format(time.DateTime)+" UTC: start it."; !strings.Contains(w, want) {
			t.Errorf("n1 waits for %q, want %q", w, want)
		}
		r.change(func() { r.down = true })
		cell.Restart(1)
		time.Sleep(10 * time.Second)
		if w := cell.Node(1).Status().Waits; !strings.Contains(w, "the witness does not help: down") {
			t.Errorf("n1 waits for %q", w)
		}
		r.change(func() { r.down = false })
		cell.Restart(0)
	})
}

// If a two-node cell uses an external tie-breaker and one node restarts without that setting, the
// node reports the mistake in its status.
func TestStatusReportsMissingWitnessOption(t *testing.T) {
	t.Parallel()
	r, forgets := &register{}, false
	inBubble(t, 2, func(t *testing.T, cell *chubbytest.Cell) {
		r.await(t, 2)
		time.Sleep(time.Second)
		forgets = true
		cell.Restart(1)
		time.Sleep(time.Second)
		a, b := cell.Node(0).Status(), cell.Node(1).Status()
		if w := b.Witness; w.Set || !w.Votes || !strings.Contains(w.Trouble, "does not know its register") || a.Settings["Witness"] == b.Settings["Witness"] {
			t.Errorf("%+v, %v, %v", w, a.Settings, b.Settings)
		}
		cell.Crash(0)
		time.Sleep(5 * time.Second)
		if w := cell.Node(1).Status().Waits; !strings.Contains(w, "start it with the Witness of the other node") {
			t.Errorf("n1 waits for %q", w)
		}
		cell.Restart(0)
	}, func(o *chubby.Options) {
		if !forgets || o.ID != "n1" {
			o.Witness = r
		}
	})
}

// When the external tie-breaker of a two-node cell is down for an hour, each node logs the outage
// only once.
func TestWitnessOutageIsLoggedOncePerNode(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	var logs journals
	r := &register{takes: 5 * time.Millisecond}
	inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
		time.Sleep(time.Minute)
		logs.take("n0")
		logs.take("n1")
		r.change(func() { r.down = true })
		time.Sleep(time.Hour)
		for _, id := range []string{"n0", "n1"} {
			logs.tells(t, "in an hour without its register", id, `level=WARN msg="witness silent" since=T cause=down`)
		}
		r.change(func() { r.down = false })
		time.Sleep(time.Minute)
		for _, id := range []string{"n0", "n1"} {
			logs.tells(t, "with its register", id, `level=INFO msg="witness answers"`)
		}
	}, logs.options, func(o *chubby.Options) { o.HeartbeatTimeout, o.SessionLease = 20*time.Second, 10*time.Minute })
}

// When one node of a two-node cell crashes and an external tie-breaker lets the survivor continue,
// the survivor logs one warning that it is running alone.
func TestPairLogsRunningAloneAndWitnessRollback(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	var logs journals
	r := &register{takes: 5 * time.Millisecond}
	inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
		time.Sleep(5 * time.Second)
		leader := cell.Index(cell.Leader())
		a, b := fmt.Sprint("n", leader), fmt.Sprint("n", 1-leader)
		logs.take(a)
		cell.Crash(1 - leader)
		time.Sleep(30 * time.Second)
		cell.Restart(1 - leader)
		time.Sleep(30 * time.Second)
		var got []string
		for _, line := range logs.take(a) {
			if !strings.Contains(line, "member ") {
				got = append(got, line)
			}
		}
		if want := []string{
			fmt.Sprintf(`level=WARN msg="goes on alone" without=%s cure="start %[1]s, and keep the disk of this node: nobody else has the newest writes"`, b),
			`level=INFO msg="both nodes have everything again"`,
		}; !slices.Equal(got, want) {
			t.Errorf("%s was away, and the leader tells\n%s", b, strings.Join(got, "\n"))
		}

		// The Raft leader also logs an error if the witness's store goes back to an older value.
		old := r.current()
		mustSet(t, cell.Node(leader), "/a", "1")
		cell.Crash(1 - leader)
		time.Sleep(10 * time.Second)
		cell.Restart(1 - leader)
		r.await(t, 2)
		time.Sleep(10 * time.Second)
		logs.take(a)
		r.change(func() { r.value, r.writes = old, r.writes+1 })
		time.Sleep(time.Minute)
		logs.tells(t, "when its register was set back", a,
			`level=ERROR msg="witness set back" cause="the register was set back to an older value; two nodes could lead the cell by it, so it is not used any more"`,
			`level=INFO msg="new witness"`)
	}, logs.options)
}

// A new remote client can connect to a cell of two nodes and a witness, and write, while either
// node is down.
func TestDialWorksWhileOneNodeOfPairIsDown(t *testing.T) {
	t.Parallel()
	r := &register{takes: 5 * time.Millisecond}
	inTwo(t, r, func(t *testing.T, cell *chubbytest.Cell) {
		for lost := range 2 {
			cell.Crash(lost)
			mustSetClient(t, cell.Dial(), "/a")
			cell.Restart(lost)
			r.await(t, 2)
		}
	})
}
