package member

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/state/command"
)

// A write to a cached key finishes even if its worker is delayed until another node leads.
func TestWriteDoesNotWaitForCachesOfEndedTerm(t *testing.T) {
	inThree(t, func(t *testing.T, nodes []*Node, lead *Node) {
		p, writer := lead.proposer, newCaller(t, lead)
		next := nodes[(slices.Index(nodes, lead)+1)%len(nodes)]
		writer.set(t, "/f", nil)
		cacheAndDie(t, lead, "/f")

		p.Pause(true)
		written := make(chan error, 1)
		go func() {
			_, err := writer.do(t.Context(), command.Command{Kind: command.KindSet, Path: "/f"})
			written <- err
		}()
		synctest.Wait()
		taken, term := &batch{}, p.route().term
		p.mu.Lock()
		p.fillBatch(taken, &p.mu.normal)
		p.mu.Unlock()
		p.Pause(false)

		transfer(t, lead, next)
		for id, changed := lead.Leader(); id != next.Server(); id, changed = lead.Leader() {
			<-changed
		}
		p.applyBatch(taken, term)
		select {
		case err := <-written:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(time.Minute):
			t.Error("the write still waits for the caches of a term that ended a minute ago")
		}
	})
}
