package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/recipes"
)

// floor records which instance works on which part.
type floor struct {
	t  *testing.T
	mu struct {
		sync.Mutex
		busy map[string]string // by part: the instance that is working on it
		last map[string]uint64 // by part: the generation of the newest fencing token
		runs int
	}
}

func newFloor(t *testing.T) *floor {
	f := &floor{t: t}
	f.mu.busy, f.mu.last = make(map[string]string), make(map[string]uint64)
	return f
}

// work returns the function that instance id runs for each part. The function fails the test if the
// part is already in use or the fencing token is outdated. It returns 50 ms after its context is
// cancelled, so that a premature handover is noticed.
func (f *floor) work(id string) func(context.Context, string, chubby.Sequencer) error {
	return func(ctx context.Context, part string, s chubby.Sequencer) error {
		f.mu.Lock()
		if other := f.mu.busy[part]; other != "" {
			f.t.Errorf("%s begins part %s, on which %s works", id, part, other)
		}
		if s.Generation < f.mu.last[part] {
			f.t.Errorf("%s works on part %s under generation %d, after %d", id, part, s.Generation, f.mu.last[part])
		}
		f.mu.busy[part], f.mu.last[part] = id, s.Generation
		f.mu.runs++
		f.mu.Unlock()
		<-ctx.Done()
		time.Sleep(50 * time.Millisecond)
		f.mu.Lock()
		defer f.mu.Unlock()
		f.mu.busy[part] = ""
		return ctx.Err()
	}
}

// runs returns how many calls of the work functions have started.
func (f *floor) runs() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.mu.runs
}

// settled checks that every part is being worked on by the instance that Owners names. It returns
// the number of parts of each instance.
func (f *floor) settled(s *recipes.Shards, parts int) map[string]int {
	f.t.Helper()
	return f.settledBut(s, parts, "")
}

// settledBut is like settled, but does not require any work on the part named but.
func (f *floor) settledBut(s *recipes.Shards, parts int, but string) map[string]int {
	f.t.Helper()
	owners, err := s.Owners(within(f.t, time.Minute))
	must(f.t, err)
	f.mu.Lock()
	defer f.mu.Unlock()
	counts := make(map[string]int)
	for part, id := range owners {
		if counts[id]++; f.mu.busy[part] != id && part != but {
			f.t.Errorf("part %s is %s's, and %q works on it", part, id, f.mu.busy[part])
		}
	}
	if len(owners) != parts {
		f.t.Errorf("%d of %d parts have an owner", len(owners), parts)
	}
	return counts
}

func mustShards(t *testing.T, c *chubby.Client, parts int) *recipes.Shards {
	t.Helper()
	s, err := recipes.NewShards(c, "/work", recipes.Numbered(parts))
	must(t, err)
	return s
}

// even checks that the parts are spread evenly: the instances' counts differ by at most one.
func even(t *testing.T, counts map[string]int, instances, parts int) {
	t.Helper()
	if len(counts) != min(instances, parts) {
		t.Errorf("%d instances have parts, want %d", len(counts), instances)
	}
	for id, n := range counts {
		if n < parts/instances || n > (parts+instances-1)/instances {
			t.Errorf("%s has %d of %d parts, with %d instances", id, n, parts, instances)
		}
	}
}

// When 100 workers share 1,000 pieces of work (shards), no piece ever has two workers at once, and
// every piece has a worker again after each restart, crash or partition.
func TestShardsKeepOneOwnerThroughFaults(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	const instances, parts = 100, 1000
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		floor, rng := newFloor(t), rand.New(rand.NewPCG(1, 2))
		type process struct {
			node int
			stop context.CancelFunc
			done chan error
		}
		running := make([]*process, instances)
		start := func(i int) {
			ctx, cancel := context.WithCancel(context.Background())
			p := &process{node: i % 3, stop: cancel, done: make(chan error, 1)}
			s, id := mustShards(t, cell.Node(p.node).Client, parts), fmt.Sprint("i", i)
			go func() { p.done <- s.Run(ctx, recipes.Instance{ID: id}, floor.work(id)) }()
			running[i] = p
		}
		// stop cancels instance i and waits for its Run to return want. If want is ErrClosed, the
		// instance's node has crashed, so Run must return without being cancelled.
		stop := func(i int, want error) {
			if !errors.Is(want, chubby.ErrClosed) {
				running[i].stop()
			}
			if err := <-running[i].done; !errors.Is(err, want) {
				t.Errorf("instance %d: %v, want %v", i, err, want)
			}
			running[i] = nil
		}
		for i := range running {
			start(i)
		}
		time.Sleep(10 * time.Second)
		even(t, floor.settled(mustShards(t, cell.Node(0).Client, parts), parts), instances, parts)
		before := floor.runs()
		stop(7, context.Canceled)
		time.Sleep(5 * time.Second)
		if moved := floor.runs() - before; moved > parts/instances {
			t.Errorf("one instance of %d left, and %d parts moved", instances, moved)
		}
		start(7)

		end := time.Now().Add(schedule())
		for fault := 0; fault < 3 || time.Now().Before(end); fault++ {
			switch node := rng.IntN(3); fault % 3 {
			case 0:
				for range 10 {
					i := rng.IntN(instances)
					stop(i, context.Canceled)
					start(i)
				}
			case 1: // the isolated instances see their leases expire before the cell reassigns their parts
				cell.Partition([]int{node}, []int{(node + 1) % 3, (node + 2) % 3})
				time.Sleep(20 * time.Second)
				cell.Heal()
			case 2:
				cell.Crash(node)
				for i, p := range running {
					if p.node == node {
						stop(i, chubby.ErrClosed)
					}
				}
				time.Sleep(time.Duration(rng.IntN(20)) * time.Second)
				cell.Restart(node)
				for i, p := range running {
					if p == nil {
						start(i)
					}
				}
			}
			time.Sleep(20 * time.Second)
			even(t, floor.settled(mustShards(t, cell.Node(0).Client, parts), parts), instances, parts)
		}
		for i := range running {
			running[i].stop()
		}
		for i := range running {
			stop(i, context.Canceled)
		}
		if owners, err := mustShards(t, cell.Node(0).Client, parts).Owners(within(t, time.Minute)); err != nil || len(owners) > 0 {
			t.Errorf("all have left: %d parts have an owner, %v", len(owners), err)
		}
	}, noGrace)
}

// When recipes.Shards divides work between two processes and one process stops with an error, the
// remaining process takes over all the work.
func TestShardsRunHandsOverShardsOnError(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		floor := newFloor(t)
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		other := mustShards(t, cell.Node(1).Client, 10)
		var calls atomic.Int32
		go func() {
			done <- other.Run(ctx, recipes.Instance{ID: "big", Weight: 4}, func(ctx context.Context, part string, s chubby.Sequencer) error {
				if part == "9" {
					calls.Add(1)
					return nil
				}
				return floor.work("big")(ctx, part, s)
			})
		}()
		time.Sleep(5 * time.Second)
		broken := errors.New("broken")
		begun := make(chan struct{}, 10)
		err := mustShards(t, cell.Node(0).Client, 10).Run(within(t, time.Minute), recipes.Instance{ID: "small"}, func(ctx context.Context, part string, s chubby.Sequencer) error {
			begun <- struct{}{}
			time.Sleep(time.Second)
			if owners, err := other.Owners(ctx); ctx.Err() == nil && (err != nil || owners[part] != "small") {
				t.Errorf("part %s is %q's: %v", part, owners[part], err)
			}
			return broken
		})
		wantErr(t, err, broken)
		if n := len(begun); n != 2 {
			t.Errorf("an instance with a fifth of the weight had %d of 10 parts", n)
		}
		time.Sleep(time.Second)
		if n := len(floor.settledBut(other, 10, "9")); n != 1 {
			t.Errorf("%d instances have parts", n)
		}
		if n := calls.Load(); n != 1 && n != 2 { // part 9 runs again if it moved away and back
			t.Errorf("a function that was done was called %d times", n)
		}
		for owners, err := range other.Watch(ctx) {
			must(t, err)
			if len(owners) != 10 || owners["3"] != "big" {
				t.Errorf("owners: %v", owners)
			}
			break
		}
		cancel()
		wantErr(t, <-done, context.Canceled)
	})
}

// recipes.Shards, which divides work among processes, resumes the work after an outage in which the
// cell's disks were temporarily full.
func TestShardsInstanceRejoinsAfterFullDisk(t *testing.T) {
	// The instance loses its session in a partition. Rejoining needs a write, which the cell
	// refuses until disk space is freed.
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		cell.Leader()
		floor, s := newFloor(t), mustShards(t, cell.Node(0).Client, 3)
		ctx, stop := context.WithCancel(context.Background())
		defer stop()
		done := make(chan error, 1)
		go func() { done <- s.Run(ctx, recipes.Instance{ID: "a"}, floor.work("a")) }()
		time.Sleep(5 * time.Second)
		floor.settled(s, 3)
		cell.Partition([]int{0}, []int{1, 2})
		time.Sleep(20 * time.Second) // let the instance's lease expire
		free := func(bytes int64) {
			for i := range 3 {
				cell.SetFree(i, bytes)
			}
			time.Sleep(5 * time.Second)
		}
		free(32 << 20) // less than Limits.MinFreeDisk
		cell.Heal()
		time.Sleep(10 * time.Second)
		free(1 << 30)
		floor.settled(s, 3)
		stop()
		wantErr(t, <-done, context.Canceled)
	}, noGrace)
}

// NewShards and Shards.Run return an error for invalid arguments, such as duplicate shard names, a
// negative weight or a nil function.
func TestShardsRejectInvalidArguments(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		c := cell.Leader().Client
		for _, parts := range [][]string{nil, {""}, {"a/b"}, {"a", "b", "a"}, {"\xa0", "\xc0"}, {"\xa0", "\ufffd"}, recipes.Numbered(100_000)} {
			_, err := recipes.NewShards(c, "/work", parts)
			wantErr(t, err, chubby.ErrBadOptions)
		}
		_, err := recipes.NewShards(c, "/", recipes.Numbered(3))
		wantErr(t, err, chubby.ErrBadPath)
		s := mustShards(t, c, 3)
		fn := newFloor(t).work("x")
		wantErr(t, s.Run(t.Context(), recipes.Instance{ID: "x"}, nil), chubby.ErrBadOptions)
		wantErr(t, s.Run(t.Context(), recipes.Instance{ID: "x", Weight: -1}, fn), chubby.ErrBadOptions)
		wantErr(t, s.Run(t.Context(), recipes.Instance{ID: "a/b"}, fn), chubby.ErrBadOptions)
	})
}
