package retries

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

// A write whose internal retry meets a full cell returns a certain outcome, which a late first attempt
// does not change.
func TestFullCellSettlesRetriedWrite(t *testing.T) {
	value := strings.Repeat("x", 1<<10)
	inEachScene(t, func(s *scene) {
		create := func(ctx context.Context) error {
			return errOf(s.caller.Create(ctx, "/k", []byte(value), chubby.CreateOptions{}))
		}
		err := s.outlast(create, s.fill)
		s.must(s.other.DeleteTree(s.ctx, "/ballast")) // Now the first attempt would fit.
		if s.fate.holds == responses {
			s.must(err)
			s.wantFinally("/k", value)
		} else {
			s.wantCertain(err, chubby.ErrNoSpace)
			s.wantFinally("/k", "")
		}
	}, func(o *chubby.Options) { o.Limits.TotalBytes = 8 << 10 })
}

// fill creates keys below /ballast until the cell is full.
func (s *scene) fill() {
	for i := 0; ; i++ {
		_, err := s.other.Set(s.ctx, fmt.Sprint("/ballast/", i), make([]byte, 1<<10))
		if errors.Is(err, chubby.ErrNoSpace) {
			return
		}
		s.must(err)
	}
}

// A write whose internal retry finds no space on any disk succeeds when the space returns.
func TestRetriedWriteWaitsForDisksWithoutSpace(t *testing.T) {
	inEachCaller(t, func(s *scene) {
		setFree := func(bytes int64) {
			for i := range 3 {
				s.cell.SetFree(i, bytes)
			}
		}
		setFree(1 << 20)
		time.Sleep(3 * time.Second) // The members notice their disks.
		defer time.AfterFunc(5*time.Second, func() { setFree(1 << 40) }).Stop()
		s.must(s.outlast(func(ctx context.Context) error { return errOf(s.caller.Set(ctx, "/k", []byte("mine"))) }, func() {}))
		s.wantFinally("/k", "mine")
	})
}

// AddVoter returns the refusal of an eighth vote, although the Raft leader was cut off during the call.
func TestAddVoterReturnsConflictAfterLostResponse(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"node", "remote"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				s := &scene{T: t, ctx: ctx}
				s.cell = chubbytest.NewCell(t, 7, func(o *chubby.Options) { o.HeartbeatTimeout = time.Second })
				s.addNonvoter()
				leader := s.cell.Index(s.cell.Leader())
				s.caller = s.cell.Node((leader + 1) % 7).Client
				if kind == "remote" {
					s.caller = s.cell.Dial()
				}
				s.cell.Partition([]int{leader})
				s.cell.CutClients(leader)
				s.want(s.caller.AddVoter(ctx, "n7", "n7:1"), chubby.ErrConflict)
				s.must(ctx.Err())
			})
		})
	}
}
