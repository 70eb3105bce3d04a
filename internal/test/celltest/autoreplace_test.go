package celltest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

const replaceAfter = 3 * time.Second // and it takes up to 1.5 s to notice, and to see whether a spare keeps up

func autoReplace(o *chubby.Options) { o.AutoReplace = replaceAfter }

// addSpare opens a node that waits.
func addSpare(t *testing.T, cell *chubbytest.Cell) *chubby.Node {
	t.Helper()
	n := cell.Node(cell.Add(func(o *chubby.Options) { o.Nonvoter = true }))
	if err := n.WaitReady(within(t, time.Minute)); err != nil {
		t.Fatal(err)
	}
	return n
}

// A dead voter is replaced by a node that waits, under load, and nothing is lost by it. One that
// only restarts is left alone, and so are all while nothing is wrong. A replaced node that comes
// back learns that it was removed.
func TestAutoReplace(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		spare := addSpare(t, cell)
		held := mustLock(t, spare, "/held")
		gone := others(3, cell.Index(cell.Leader()))[0]
		id := fmt.Sprint("n", gone)
		all := []string{"n0", "n1", "n2"}
		time.Sleep(3 * replaceAfter)
		for range 4 { // it flaps, and is away for longer than replaceAfter only all together
			cell.Crash(gone)
			time.Sleep(replaceAfter * 8 / 10)
			cell.Restart(gone)
			time.Sleep(time.Second)
		}
		wantMembers(t, "while nobody is dead", spare, all, "n3")
		l := newLoad(t)
		l.on("spare", spare)
		for _, i := range others(3, gone) {
			l.on(fmt.Sprint("n", i), cell.Node(i))
		}
		cell.Crash(gone)
		time.Sleep(replaceAfter)
		wantMembers(t, "before the time", spare, all, "n3")
		time.Sleep(2 * time.Second)
		var left []string
		for _, other := range append(all, "n3") {
			if other != id {
				left = append(left, other)
			}
		}
		wantMembers(t, "after it", spare, left)
		if err := held.GoneReason(); err != nil {
			t.Errorf("a lock of the node that took the place: %v", err)
		}
		l.check(cell.Nodes()...)
		if l.worst > 2*time.Second {
			t.Errorf("a write took %v", l.worst)
		}
		cell.Restart(gone)
		wantRemoved(t, cell.Node(gone))
	}, autoReplace)
}

// Of five voters two are dead. They are replaced one after the other, also if there is a second
// node for it only later, and never are there more voters than one too many.
func TestAutoReplaceTwo(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	inBubble(t, 5, func(t *testing.T, cell *chubbytest.Cell) {
		addSpare(t, cell)
		leader := cell.Index(cell.Leader())
		dead := others(5, leader)[:2]
		alive := []string{fmt.Sprint("n", leader), fmt.Sprint("n", others(5, leader)[2]), fmt.Sprint("n", others(5, leader)[3])}
		l := newLoad(t)
		l.on("leader", cell.Node(leader))
		for _, i := range dead {
			cell.Crash(i)
		}
		watch, stop := context.WithCancel(t.Context())
		watched := make(chan struct{})
		go func() {
			defer close(watched)
			for watch.Err() == nil {
				voters := 0
				for _, m := range cell.Node(leader).Status().Members {
					if m.Voter {
						voters++
					}
				}
				if voters < 5 || voters > 6 {
					t.Errorf("%d voters", voters)
				}
				time.Sleep(10 * time.Millisecond)
			}
		}()
		time.Sleep(3 * replaceAfter)
		list, err := cell.Node(leader).Members(t.Context())
		if err != nil || len(list) != 5 {
			t.Errorf("one of two was to be replaced: %+v, %v", list, err)
		}
		addSpare(t, cell)
		time.Sleep(3 * replaceAfter)
		wantMembers(t, "with two that waited", cell.Node(leader), append(alive, "n5", "n6"))
		stop()
		<-watched
		l.check(cell.Nodes()...)
	}, autoReplace)
}

// A leader that finds one voter too many, and that one dead, goes on where its predecessor stopped,
// after it has seen for itself for the whole time. So an even number of voters does not keep a dead
// one for ever.
func TestAutoReplaceGoesOn(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		addSpare(t, cell)
		old := cell.Index(cell.Leader())
		next, dead := others(3, old)[0], others(3, old)[1]
		cell.Crash(dead)
		if err := cell.Node(old).AddVoter(within(t, time.Minute), "n3", "n3:1"); err != nil { // the first half
			t.Fatal(err)
		}
		time.Sleep(replaceAfter / 3)
		if err := cell.Node(old).TransferLeadership(within(t, time.Minute), fmt.Sprint("n", next)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(replaceAfter)
		wantMembers(t, "before the new leader could know", cell.Node(old), []string{"n0", "n1", "n2", "n3"})
		time.Sleep(2 * time.Second)
		wantMembers(t, "then", cell.Node(old), []string{fmt.Sprint("n", old), fmt.Sprint("n", next), "n3"})
	}, autoReplace)
}

// Without a majority nothing changes, however long it takes; and without AutoReplace nothing ever
// does.
func TestAutoReplaceNot(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	for name, after := range map[string]time.Duration{"no majority": replaceAfter, "off": 0} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
				addSpare(t, cell)
				rest := others(3, cell.Index(cell.Leader()))
				cell.Crash(rest[0])
				if after != 0 {
					cell.Crash(rest[1])
				}
				time.Sleep(10 * replaceAfter)
				if after != 0 {
					cell.Restart(rest[1])
				}
				wantMembers(t, name, cell.Leader(), []string{"n0", "n1", "n2"}, "n3")
				cell.Restart(rest[0])
			}, func(o *chubby.Options) { o.AutoReplace = after })
		})
	}
}

// A spare whose disk hangs answers, and has everything while nothing is written. Were it given a
// vote, nothing could be written any more. The next one gets it.
func TestAutoReplaceNotByAHungDisk(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		addSpare(t, cell)
		addSpare(t, cell)
		rest := others(3, cell.Index(cell.Leader()))
		mustSet(t, cell.Node(rest[1]), "/x", "1")
		time.Sleep(time.Second)
		cell.StallDisk(3)
		cell.Crash(rest[0])
		time.Sleep(5 * replaceAfter)
		var left []string
		for _, i := range others(3, rest[0]) {
			left = append(left, fmt.Sprint("n", i))
		}
		wantMembers(t, "with a hung disk among those who wait", cell.Node(rest[1]), append(left, "n4"), "n3")
		mustSet(t, cell.Node(rest[1]), "/x", "2")
	}, autoReplace)
}
