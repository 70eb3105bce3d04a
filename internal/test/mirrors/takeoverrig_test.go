package mirrors

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/node/head"
	"github.com/chubbygo/chubby/internal/test/memmirror"
)

// proving is a cell without Join whose replicas have ReleaseOnCrash. Its key /k has the saved value "1".
type proving struct{ holding }

func startProving(t *testing.T, size int, opts ...func(*chubby.Options)) proving {
	releasing := func(o *chubby.Options) { o.ReleaseOnCrash, o.HeartbeatTimeout = true, 0 }
	p := proving{holding{startWithoutJoin(t, new(memmirror.Store), size, append([]func(*chubby.Options){releasing}, opts...)...)}}
	p.wantOneCell(30 * time.Second)
	p.set("1")
	time.Sleep(2 * time.Second) // for the lifelines, and for the head to say that no member has Join
	return p
}

// withoutRelease takes ReleaseOnCrash from the replicas with these IDs.
func withoutRelease(ids ...string) func(*chubby.Options) {
	return func(o *chubby.Options) { o.ReleaseOnCrash = !slices.Contains(ids, o.ID) }
}

// kill kills the processes at the same moment.
func (p proving) kill(victims ...int) { each(len(victims), func(i int) { p.Kill(victims[i]) }) }

func (p proving) restart(victims ...int) {
	for _, i := range victims {
		p.Restart(i)
	}
}

// restartApart starts killed replicas where no other replica or client reaches them.
func (p proving) restartApart(victims ...int) {
	p.Partition(victims)
	for _, i := range victims {
		p.CutClients(i)
	}
	p.restart(victims...)
}

// fromLeader turns places, of which 0 is the Raft leader's, into indexes.
func (p proving) fromLeader(places ...int) (indexes []int) {
	for _, place := range places {
		indexes = append(indexes, (p.Index(p.Leader())+place)%len(p.Nodes()))
	}
	return indexes
}

// roll returns the roll that the store has.
func (p proving) roll() head.Roll {
	h, err := head.Parse([]byte(p.store.Values()["head"]))
	p.check(err)
	return h.Roll
}

func (p proving) refuseWrites(isRefused bool) {
	for _, l := range p.links {
		l.ReadOnly.Store(isRefused)
	}
}

// passSession opens and closes a session, and pauses for 50 ms.
func (p proving) passSession(c *chubby.Client) {
	s, err := c.NewSession(p.within(time.Second), chubby.SessionOptions{})
	p.check(err)
	p.check(s.Close(p.within(time.Second)))
	time.Sleep(50 * time.Millisecond)
}

// awaitLock returns how long it takes until some replica gets /lock, also through the loss of sessions.
func (p proving) awaitLock() time.Duration {
	p.t.Helper()
	began := time.Now()
	ctx, done := context.WithTimeout(p.t.Context(), 4*time.Minute)
	defer done()
	p.eachRunning(func(i int) {
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			if errorOf(p.Node(i).Lock(ctx, "/lock")) == nil {
				done()
			}
		}
	})
	return time.Since(began)
}

// wantTakeover fails unless some replica gets /lock within those times.
func (p proving) wantTakeover(least, most time.Duration) {
	p.t.Helper()
	if took := p.awaitLock(); took < least || took > most {
		p.t.Fatalf("the lock has moved after %v, want %v to %v; the head is %s", took, least, most, p.store.Values()["head"])
	}
}

// wantExclusive fails if a replica gets /lock within the time that Remaining gives its present holder.
func (p proving) wantExclusive(former holder) {
	p.t.Helper()
	left := former.Remaining()
	if left == 0 {
		p.t.Fatal("the holder has stopped already")
	}
	p.wantTakeover(left, 3*time.Minute)
}

// holdPolitely holds /lock on replica i, and unlocks when the lock's context ends.
func (p proving) holdPolitely(i int) holder {
	h := p.hold(i, 0, 0)
	p.spawn(func(ctx context.Context) {
		select {
		case <-h.Context().Done():
		case <-ctx.Done():
		}
		_ = h.Unlock(ctx)
	})
	return h
}

// wantBlame fails unless exactly one log line explains a slow takeover, and has the words. For "" there must be none.
func (p proving) wantBlame(words string) {
	p.t.Helper()
	synctest.Wait()
	p.log.mu.Lock()
	defer p.log.mu.Unlock()
	lines := slices.DeleteFunc(slices.Collect(strings.Lines(p.log.text.String())), func(line string) bool {
		return !strings.Contains(line, "the takeover has waited")
	})
	if len(lines) != min(len(words), 1) || words != "" && !strings.Contains(lines[0], `cause="`+words+`"`) {
		p.t.Errorf("got the lines %q, want the cause %q", lines, words)
	}
}
