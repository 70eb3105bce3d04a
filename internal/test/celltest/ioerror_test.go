package celltest

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/iotrace"
	"github.com/chubbygo/chubby/internal/test/slow"
)

var ioStep = flag.Int("iostep", 0, "how many calls further TestIOErrors lets the next one fail; 0 = a quarter of all, or 1 with -long")

// lifeFile is what the process looks for before each life of its node. There is no such file.
const lifeFile = "life"

// ioErrorDir is where the environment says that this process is the one whose calls fail, and
// ioErrorWant the error.
const ioErrorDir, ioErrorWant = "CHUBBYTEST_IOERROR", "CHUBBYTEST_IOERROR_WANT"

// ioFault is a way in which the calls of a process on its files fail.
type ioFault struct {
	errno     syscall.Errno
	affects   func(*iotrace.Call) bool // the calls that can fail in this way
	maxBurst  int                      // how many of those calls fail in a row, at most
	keepsData bool                     // the failed call takes effect nevertheless
}

// TestIOErrors has a process open a node, write, take a snapshot, close, and do it again, and lets
// its n-th call on a file fail. Whatever n is, the node refuses or stops with that error, or lives
// with it. The same process then opens the node again, writes more, and exits without Close. In the
// end everything is there that was acknowledged. With -long n is every number there is, else a few.
func TestIOErrors(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if dir := os.Getenv(ioErrorDir); dir != "" {
		liveWithErrors(dir)
	}
	if testing.Short() {
		t.Skip("many processes")
	}
	t.Run("one error", func(t *testing.T) {
		anyCall := func(*iotrace.Call) bool { return true }
		sweepIOErrors(t, diskShelf(t), ioFault{errno: syscall.EIO, affects: anyCall, maxBurst: 1})
	})
	t.Run("full disk", func(t *testing.T) {
		needsSpace := func(c *iotrace.Call) bool { return takesSpace(c.Op) }
		sweepIOErrors(t, diskShelf(t), ioFault{errno: syscall.ENOSPC, affects: needsSpace, maxBurst: 3})
	})
	// This case avoids tmpfs, because only on ext4 and XFS does one call both write and sync.
	t.Run("failed sync keeps its data", func(t *testing.T) {
		syncs := func(c *iotrace.Call) bool { return c.Op == iotrace.Sync || c.Synced }
		sweepIOErrors(t, t.TempDir(), ioFault{errno: syscall.EIO, affects: syncs, maxBurst: 1, keepsData: true})
	})
}

// sweepIOErrors runs a process in shelf for each chosen n, and lets the fault begin at the n-th call
// that it can affect.
func sweepIOErrors(t *testing.T, shelf string, f ioFault) {
	shelf, err := filepath.EvalSymlinks(shelf)
	if err != nil {
		t.Fatal(err)
	}
	run := func(n, burst int) (calls int, hit *iotrace.Call, stopped bool, err error) {
		stopped, err = runWithErrors(t, filepath.Join(shelf, fmt.Sprint(n)), f.errno, f.keepsData, func(c *iotrace.Call) bool {
			if !f.affects(c) {
				return false
			}
			if calls++; calls == n {
				hit = c
			}
			return n <= calls && calls < n+burst
		})
		return calls, hit, stopped, err
	}
	total, _, stopped, err := run(0, 0)
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip(err)
	}
	if err != nil || stopped {
		t.Fatalf("without errors: %v", err)
	}
	step := *ioStep
	if step == 0 && *long {
		step = 1
	} else if step == 0 {
		step = total/4 + 1
	}
	var mu sync.Mutex
	stops, hits := 0, map[string]int{}
	var workers sync.WaitGroup
	places := make(chan struct{}, 2*runtime.GOMAXPROCS(0))
	for n := 1 + int(*placeSeed)%step; n <= total; n += step {
		places <- struct{}{}
		workers.Go(func() {
			defer func() { <-places }()
			burst := 1 + n%f.maxBurst
			_, hit, stopped, err := run(n, burst)
			mu.Lock()
			defer mu.Unlock()
			if hit != nil {
				hits[hit.Name]++
			} else {
				hit = new(iotrace.Call)
			}
			if stopped {
				stops++
			}
			if err != nil {
				t.Errorf("call %d (%s %s) fails with %v, %d times: %v", n, hit.Name, hit.Path, f.errno, burst, err)
			}
		})
	}
	workers.Wait()
	t.Logf("%d calls, errors in %v, %d of them stopped a node or an Open", total, hits, stops)
	if stops == 0 {
		t.Error("no error did anything")
	}
}

// TestReadOnlyDirectory takes the right to write away between two lives of a node: Open says so,
// and works when it is back.
func TestReadOnlyDirectory(t *testing.T) {
	if testing.Short() {
		t.Skip("a traced process")
	}
	shelf, err := filepath.EvalSymlinks(diskShelf(t))
	if err != nil {
		t.Fatal(err)
	}
	life := 0
	refused, err := runWithErrors(t, filepath.Join(shelf, "x"), syscall.EROFS, false, func(c *iotrace.Call) bool {
		if c.Path == lifeFile {
			life++
		}
		return life == 2 && (c.Writable || c.Op != iotrace.Look && c.Op != iotrace.Sync)
	})
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip(err)
	}
	if err != nil || !refused {
		t.Errorf("refused %v, %v", refused, err)
	}
}

// runWithErrors runs liveWithErrors in a directory of its own, where calls fail with errno if fails
// says so, and looks at what is left. It reports whether a node stopped or an Open was refused.
func runWithErrors(t *testing.T, dir string, errno syscall.Errno, keepsData bool, fails func(*iotrace.Call) bool) (stopped bool, err error) {
	if err := os.Mkdir(dir, 0o700); err != nil {
		return false, err
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	r, err := iotrace.Run(ctx, iotrace.Config{
		Args: []string{os.Args[0], "-test.run=^TestIOErrors$"}, Dir: dir, Looks: true, FailAfter: keepsData,
		Env: append(os.Environ(), ioErrorDir+"="+dir, fmt.Sprint(ioErrorWant, "=", int(errno))),
		Fault: func(_ int, c *iotrace.Call) syscall.Errno {
			if fails(c) {
				return errno
			}
			return 0
		},
	})
	if err != nil {
		return false, err
	}
	want, ended := map[string]string{}, false
	for _, c := range r.Calls {
		if c.Op != iotrace.Mark {
			continue
		}
		word, rest, _ := strings.Cut(string(c.Data), " ")
		switch word {
		case "ack":
			path, value, _ := strings.Cut(rest, " ")
			want[path] = value
		case "wrong":
			return stopped, errors.New(rest)
		case "stopped", "refused":
			stopped = true
		case "end":
			ended = true
		}
	}
	if r.Exit != 0 || !ended {
		return stopped, fmt.Errorf("the process ended with %d, signal %v", r.Exit, r.Sig)
	}
	node, err := chubby.Open(placeOptions(filepath.Join(dir, "a", "b")))
	if err != nil {
		return stopped, fmt.Errorf("afterwards: %w", err)
	}
	defer node.Close()
	if err := node.WaitReady(within(t, time.Minute)); err != nil {
		return stopped, err
	}
	lacks, err := diskLacks(node, want)
	if err == nil && len(lacks) > 0 || len(want) == 0 {
		err = fmt.Errorf("of %d acknowledged writes %v are missing", len(want), lacks)
	}
	return stopped, err
}

func takesSpace(o iotrace.Op) bool {
	return o == iotrace.Write || o == iotrace.Create || o == iotrace.Mkdir || o == iotrace.Link || o == iotrace.Truncate
}

// liveWithErrors is the process. It says on standard output what was acknowledged and what went
// wrong.
func liveWithErrors(dir string) {
	say := func(word string, args ...any) { _, _ = os.Stdout.WriteString(word + " " + fmt.Sprint(args...)) }
	var want int
	_, _ = fmt.Sscan(os.Getenv(ioErrorWant), &want) // 0 without
	judge := func(word string, err error) {
		// By its text: some of bolt's errors do not say what they wrap. What the system says is
		// never called damage.
		if want == 0 || !strings.Contains(err.Error(), syscall.Errno(want).Error()) || errors.Is(err, chubby.ErrCorrupt) {
			say("wrong", word, " with ", err)
		}
		say(word, err)
	}
	closeNode := func(n *chubby.Node) {
		if err := n.Close(); err != nil {
			say("wrong", "Close: ", err)
		}
	}
	number := 0
	// live opens the node and writes. If that works, it returns the open node.
	live := func(writes int) *chubby.Node {
		_, _ = os.ReadFile(filepath.Join(dir, lifeFile))
		n, err := chubby.Open(placeOptions(filepath.Join(dir, "a", "b")))
		if err != nil {
			judge("refused", err)
			return nil
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		for range writes {
			number++
			path, value := fmt.Sprint("/", number), strings.Repeat(fmt.Sprint(number, ";"), 3000)
			if _, err = n.Set(ctx, path, []byte(value)); err != nil {
				break
			}
			say("ack", path, " ", value)
		}
		switch {
		case err == nil:
			return n
		case ctx.Err() != nil:
			say("wrong", "the node neither works nor stops: ", err)
		default:
			<-n.Done()
			judge("stopped", n.Err())
		}
		closeNode(n)
		return nil
	}
	for range 3 {
		n := live(10)
		if n == nil {
			break
		}
		closeNode(n)
	}
	// The last life follows the failure directly and is short, because further lives and writes would
	// overwrite what the failure has left in the journal. It ends without Close.
	for range 4 { // the errors are over by the last attempt
		if live(2) != nil {
			say("end")
			break
		}
	}
	os.Exit(0)
}

// TestIOErrorInCell lets the disk of one member of three fail from its n-th write on, whatever that
// is: an entry, a vote, a snapshot, a deletion. The node stops with that error or lives with it,
// the others go on, and when the disk is mended all three have everything that was acknowledged.
func TestIOErrorInCell(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	step := 13
	if *long {
		step = 1
	}
	broken := errors.New("the disk is broken")
	var stops, reached int
	for n := 1; n <= 120; n += step {
		// What a member does before each write; nil is nothing.
		before := map[string]*atomic.Pointer[func()]{"n0": {}, "n1": {}, "n2": {}}
		inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
			victim := cell.Index(cell.Leader())
			if n%3 == 0 {
				victim = others(3, victim)[0]
			}
			hook := before[fmt.Sprint("n", victim)]
			var left atomic.Int64
			left.Store(int64(n))
			write := func(i int) {
				mustSet(t, cell.Node(others(3, victim)[i%2]), fmt.Sprint("/", i%20), strings.Repeat(fmt.Sprint(i, ";"), 1500))
			}
			node := cell.Node(victim)
			count := func() {
				if left.Add(-1) == 0 {
					cell.Break(victim, broken)
				}
			}
			hook.Store(&count)
			for i := range 40 {
				write(i)
			}
			if left.Load() <= 0 {
				reached++
			}
			select {
			case <-node.Done():
				stops++
				if !errors.Is(node.Err(), broken) {
					t.Errorf("write %d: the node stopped with %v", n, node.Err())
				}
			case <-time.After(10 * time.Second):
			}
			hook.Store(nil)
			cell.Restart(victim)
			write(40)
			for i := range 3 {
				for j := 21; j <= 40; j++ {
					wantGet(t, cell.Node(i), fmt.Sprint("/", j%20), strings.Repeat(fmt.Sprint(j, ";"), 1500))
				}
			}
		}, func(o *chubby.Options) {
			o.MaxLogBytes = 64 << 10
			id, storage := o.ID, o.Hooks.Storage
			o.Hooks.Storage = func(op string) error {
				if f := before[id].Load(); f != nil {
					(*f)()
				}
				return storage(op)
			}
		})
	}
	t.Logf("%d errors, %d of them stopped the node", reached, stops)
	if stops == 0 {
		t.Error("no error did anything")
	}
}
