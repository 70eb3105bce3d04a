package trees

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Under faults, loops yield only states that the cell has had, in order, and with an exact Diff.
func TestLoopsAgreeWithModel(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	forSeeds(t, func(e *env, rng *rand.Rand) {
		model := map[string]string{}
		e.compare(rng, func(f chubby.Entry) string { return string(f.Data) }, func(step int) map[string]string {
			path, value := randomPath(rng), strconv.Itoa(step)
			switch rng.IntN(8) {
			case 0:
				if e.applied(nil, e.writer.DeleteTree(e.ctx, path)) {
					maps.DeleteFunc(model, func(p, _ string) bool { return strings.HasPrefix(p+"/", path+"/") })
				}
			case 1:
				if lead, err := e.writer.Campaign(e.ctx, path, []byte(value)); e.applied(nil, err) {
					model[path] = value
					e.ok(nil, lead.Resign(e.ctx))
				}
			default:
				var ops []chubby.Op
				after := maps.Clone(model)
				for range 1 + rng.IntN(3) {
					if p := randomPath(rng); after[p] != "" && rng.IntN(2) == 0 {
						ops = append(ops, chubby.OpDelete(p))
						delete(after, p)
					} else {
						ops, after[p] = append(ops, chubby.OpSet(p, []byte(value))), value
					}
				}
				if e.applied(e.writer.Txn(e.ctx, chubby.Txn{Then: ops})) {
					model = after
				}
			}
			return maps.Clone(model)
		})
	})
}

var seeds = flag.Int("seeds", 2, "how many seeds TestLoopsAgreeWithModel runs")

// forSeeds runs f in a new cell for each seed.
func forSeeds(t *testing.T, f func(*env, *rand.Rand)) {
	for seed := range *seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inCell(t, true, func(e *env) {
				e.writer = e.cell.DialWith(func(o *chubby.DialOptions) { o.SessionLease = time.Minute })
				f(e, rand.New(rand.NewPCG(uint64(seed), 0)))
			})
		})
	}
}

func randomPath(rng *rand.Rand) string {
	path := "/t"
	for range []int{1, 2, 2, 3, 3, 3, 3, 3}[rng.IntN(8)] {
		path += []string{"/a", "/a-", "/b"}[rng.IntN(3)]
	}
	return path
}

// compare calls step 300 times under faults, while fast and slow loops observe /t. Each step makes
// at most one change, and returns the files afterwards in the form of describe.
func (e *env) compare(rng *rand.Rand, describe func(chubby.Entry) string, step func(int) map[string]string) {
	type view struct {
		tree      chubby.Tree
		notBefore int // the last step that had ended when the loop asked
	}
	var views [4][]view
	var acknowledged atomic.Int64
	var loops sync.WaitGroup
	ctx, stop := context.WithCancel(e.ctx)
	defer loops.Wait()
	defer stop()
	for i, c := range []*chubby.Client{e.cell.Node(0).Client, e.reader, e.cell.Node(0).Client, e.cell.Dial()} {
		pauses := rand.New(rand.NewPCG(rng.Uint64(), 0))
		loops.Go(func() {
			notBefore := 0
			for tree, err := range c.ObserveTree(ctx, "/t") {
				if err != nil {
					if ctx.Err() == nil {
						e.Errorf("loop %d: %v", i, err)
					}
					return
				}
				views[i] = append(views[i], view{tree, notBefore})
				time.Sleep(time.Duration(i/2*pauses.IntN(1500)) * time.Millisecond)
				notBefore = int(acknowledged.Load())
			}
		})
	}
	e.cell.Delay(0, 2*time.Millisecond)
	states := []map[string]string{{}}
	for n := 1; n <= 300; n++ {
		if n%25 == 0 {
			e.nextFault(rng)
		}
		states = append(states, step(n))
		acknowledged.Store(int64(n))
		time.Sleep(time.Duration(rng.IntN(2)*rng.IntN(300)) * time.Millisecond)
	}
	e.cell.Heal()
	time.Sleep(15 * time.Second)
	stop()
	loops.Wait()
	e.wantLikeWalk(e.get("/t"))
	for i := range views {
		at, last := 0, chubby.Tree{}
		for turn, v := range views[i] {
			got := describeFiles(v.tree, describe)
			for at = max(at, v.notBefore); !maps.Equal(got, states[at]); {
				if at++; at == len(states) {
					e.Fatalf("loop %d, turn %d: no state since step %d is %v", i, turn, v.notBefore, got)
				}
			}
			e.wantSuccessor(v.tree, last)
			last = v.tree
		}
		if got, want := describeFiles(last, describeGeneration), e.walk(describeGeneration); !maps.Equal(got, want) {
			e.Fatalf("loop %d ends with %v, want %v", i, got, want)
		}
		e.Logf("loop %d: %d trees", i, len(views[i]))
	}
}

// nextFault heals the cell, and causes another fault. Node 0 keeps running.
func (e *env) nextFault(rng *rand.Rand) {
	e.cell.Heal()
	switch node, other := rng.IntN(3), 1+rng.IntN(2); rng.IntN(5) {
	case 0:
		e.cell.Partition([]int{node})
	case 1:
		e.cell.Partition([]int{e.cell.Index(e.cell.Leader())})
	case 2:
		e.cell.CutClients(node)
	case 3:
		e.cell.Crash(other)
		e.cell.Restart(other)
	case 4: // the member forgets its history
		e.writer.SnapshotMember(e.ctx, fmt.Sprint("n", other))
		e.cell.Restart(other)
	}
}

// wantSuccessor checks Revision, Diff and Len of the Tree that a loop has yielded after last.
func (e *env) wantSuccessor(tree, last chubby.Tree) {
	e.Helper()
	before, after := describeFiles(last, describeGeneration), describeFiles(tree, describeGeneration)
	changed := maps.Clone(before)
	maps.Copy(changed, after)
	maps.DeleteFunc(changed, func(p, _ string) bool { return before[p] == after[p] })
	want := slices.Sorted(maps.Keys(changed))
	if last.Revision != 0 && len(want) == 0 || tree.Revision <= last.Revision {
		e.Fatalf("revision %d after %d, with the changes %v", tree.Revision, last.Revision, want)
	}
	if got, back := tree.Diff(last), last.Diff(tree); !slices.Equal(got, want) || !slices.Equal(back, want) {
		e.Fatalf("revision %d after %d: Diff is %v, and backwards %v, want %v", tree.Revision, last.Revision, got, back, want)
	}
	if tree.Len() != len(after) {
		e.Fatalf("Len is %d, want %d", tree.Len(), len(after))
	}
}
