package chubbycmd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// importCell is a cell of one replica without a disk, in virtual time.
type importCell struct {
	*chubby.Client
	t       *testing.T
	cell    *chubbytest.Cell
	options chubby.DialOptions
	onLine  func() // if set, it is called when the import prints its first line
}

func newImportCell(t *testing.T, opts ...func(*chubby.Options)) *importCell {
	c := &importCell{t: t, cell: chubbytest.NewCell(t, 1, append(opts, func(o *chubby.Options) { o.Expect = 1 })...)}
	c.Client = c.cell.Leader().Client
	c.cell.DialWith(func(o *chubby.DialOptions) { c.options = *o }).Close()
	return c
}

// withImportCells runs a test with a cell to back up, and a cell to import into.
func withImportCells(t *testing.T, test func(ctx context.Context, old, now *importCell), opts ...func(*chubby.Options)) {
	synctest.Test(t, func(t *testing.T) { test(t.Context(), newImportCell(t), newImportCell(t, opts...)) })
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func (c *importCell) set(value string, keys ...string) {
	for _, key := range keys {
		orPanic(c.Set(c.t.Context(), key, []byte(value)))
	}
}

// has checks the value of each key. "-" stands for a missing key.
func (c *importCell) has(value string, keys ...string) {
	c.t.Helper()
	for _, key := range keys {
		e, err := c.Get(c.t.Context(), key)
		if errors.Is(err, chubby.ErrNotFound) {
			e.Data, err = []byte("-"), nil
		}
		if err != nil || string(e.Data) != value {
			c.t.Errorf("%s is %q (%v), want %q", key, e.Data, err, value)
		}
	}
}

func (c *importCell) backup() []byte {
	var b bytes.Buffer
	orPanic(0, c.Backup(c.t.Context(), &b))
	return b.Bytes()
}

// runImport runs "chubby import -" with further arguments.
func (c *importCell) runImport(ctx context.Context, backup []byte, args string) (code int, stdout, stderr string) {
	var out, errs bytes.Buffer
	inv := &invocation{stdin: bytes.NewReader(backup), stderr: &errs, stdout: notifyingWriter{&out, func() {
		if f := c.onLine; f != nil {
			c.onLine = nil
			f()
		}
	}}}
	orPanic(0, inv.parseArgs(strings.Fields("import - --cell "+c.options.Cell+" --addrs "+c.options.Addrs[0]+" "+args)))
	run := inv.command.run
	inv.command.run = func(ctx context.Context, inv *invocation) error {
		inv.loadCredentials = func() (chubby.DialOptions, error) { return c.options, nil }
		return run(ctx, inv)
	}
	code = inv.reportError(ctx, inv.runCommand(ctx))
	if strings.Contains(out.String(), "--overwrite") {
		c.t.Errorf("the output suggests --overwrite:\n%s", &out)
	}
	return code, out.String(), errs.String()
}

func (c *importCell) imports(backup []byte, args string, code int, says string) {
	c.t.Helper()
	if got, out, errs := c.runImport(c.t.Context(), backup, args); got != code || !strings.Contains(out+errs, says) {
		c.t.Errorf("import %s: exit code %d, want %d with %q\n%s%s", args, got, code, says, out, errs)
	}
}

// An import writes nothing if its backup or its arguments are wrong.
func TestImportChecksItsInputBeforeWriting(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		old.set("old", "/a/x")
		orPanic(old.Create(ctx, "/alive", nil, chubby.CreateOptions{Ephemeral: true}))
		b := old.backup()
		now.imports(b[:len(b)-1], "--from-cell test", exitNo, "cut off")
		now.imports(b, "", exitUsage, "--from-cell test")
		now.imports(b, "--from-cell other", exitUsage, "--from-cell test")
		now.imports(b, "--from-cell test --overwrite", exitUsage, "needs a PATH")
		now.imports(b, "--from-cell test --overwrite /a/", exitUsage, "as if a name were empty")
		now.imports(b, "--from-cell test /b", exitNo, "no key")
		now.imports(b, "--from-cell test /alive", exitNo, "belonged to a session")
		now.imports(b, "--from-cell test --dry-run", exitDone, "create /a/x")
		now.imports(orPanic(os.ReadFile("../testdata/golden/v1/backup")), "--from-cell golden", exitNo, "access control")
		if list := orPanic(now.List(ctx, "/")); len(list) > 0 {
			t.Errorf("the cell has %v", list)
		}
		now.imports(b, "--from-cell test a/", exitDone, "2 created")
		now.has("old", "/a/x")
	}, func(o *chubby.Options) { o.Cell = "other" })
}

// A key that exceeds a limit of the cell is listed, and does not keep other keys out.
func TestImportContinuesAfterRefusedKeys(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		old.set("old", "/a", "/b/too/deep", "/full/x", "/z")
		old.set(strings.Repeat("x", 2000), "/b/large")
		for i := range 8 {
			now.set("new", fmt.Sprint("/full/", i))
		}
		now.imports(old.backup(), "", exitNo, "3 refused")
		now.has("old", "/a", "/z")
	}, func(o *chubby.Options) { o.Limits = chubby.Limits{ValueBytes: 1024, Depth: 2, Children: 8} })
}

// Keys that are too many or too large for one Txn all arrive.
func TestImportSplitsKeysIntoBatches(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		for i := range 260 {
			old.set("old", fmt.Sprint("/many/", i))
		}
		old.set(strings.Repeat("x", 256<<10), "/a", "/b", "/c", "/d", "/e")
		now.imports(old.backup(), "", exitDone, "266 created")
		now.imports(old.backup(), "", exitDone, "266 same")
	})
}

// A key that the service writes or locks after the import has read it keeps the service's value.
func TestImportUndoesNoConcurrentWrite(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		old.set("old", "/a", "/changed", "/locked", "/missing", "/z")
		now.set("new", "/a", "/changed", "/locked")
		now.onLine = func() {
			now.set("newer", "/changed")
			orPanic(now.Lock(ctx, "/locked"))
		}
		now.imports(old.backup(), "/ --overwrite", exitNo, "1 overwritten")
		now.has("newer", "/changed")
		now.has("new", "/locked")

		orPanic(0, errors.Join(now.Delete(ctx, "/missing"), now.Delete(ctx, "/z")))
		now.onLine = func() { now.set("newer", "/missing") }
		now.imports(old.backup(), "", exitNo, "differs /missing")
		now.has("newer", "/missing")
		now.has("old", "/a", "/z")
	})
}

// An import does not report success if a new cell has replaced the cell that had some of the keys.
func TestImportNoticesReplacedCell(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		old.set("old", "/a", "/z")
		now.set("new", "/a")
		now.onLine = func() {
			now.cell.Crash(0)
			now.cell.Restart(0)
			now.Client = now.cell.Leader().Client
			time.Sleep(5 * time.Second) // the command's client moves to the new cell
		}
		now.imports(old.backup(), "/ --overwrite", exitUncertain, "a new cell has replaced")
		now.imports(old.backup(), "/ --overwrite", exitDone, "")
		now.has("old", "/a", "/z")
	})
}

// Running Shards keep their parts, whether or not the backup shows that the file is a plan.
func TestImportKeepsShardsRunning(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		start := func(c *importCell, id string) *atomic.Int32 {
			var running atomic.Int32
			s := orPanic(recipes.NewShards(c.Client, "/jobs", recipes.Numbered(4)))
			go s.Run(ctx, recipes.Instance{ID: id}, func(ctx context.Context, _ string, _ chubby.Sequencer) error {
				running.Add(1)
				<-ctx.Done()
				running.Add(-1)
				return nil
			})
			time.Sleep(2 * time.Second)
			return &running
		}
		old.set("{}", "/jobs/plan")
		withoutPlanner := old.backup()
		start(old, "old")
		now.imports(old.backup(), "", exitDone, "skipped /jobs/plan:")
		running := start(now, "new")
		for _, b := range [][]byte{old.backup(), withoutPlanner} {
			now.imports(b, "/ --overwrite", exitDone, "skipped /jobs/plan:")
			now.imports(b, "/jobs/plan --overwrite", exitNo, "refused /jobs/plan:")
		}
		time.Sleep(time.Second)
		if n := running.Load(); n != 4 {
			t.Errorf("%d of 4 parts run", n)
		}
	})
}

// An election below another election works after an import, whichever PATH the import had.
func TestImportKeepsNestedElectionsWorking(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		lead := func(context.Context, *chubby.Leadership) error { return nil }
		orPanic(0, old.RunLeader(ctx, "/orders", []byte("old"), lead, chubby.Priority(1)))
		orPanic(0, old.RunLeader(ctx, "/orders/report", []byte("old"), lead))
		for _, path := range []string{"/", "/orders", "/orders/report"} {
			now.imports(old.backup(), path, exitNo, "refused /orders/report")
		}
		orPanic(0, now.RunLeader(ctx, "/orders/report", []byte("new"), lead))
		orPanic(0, now.RunLeader(ctx, "/orders", []byte("new"), lead))
		now.imports(old.backup(), "/ --overwrite", exitNo, "2 differ")
		now.has("new", "/orders", "/orders/report")
		now.has("-", "/orders/.candidates")
	})
}

// Keys below a lock return when the operator follows the hint, and keys beside PATH stay out.
func TestImportCreatesKeysBelowHeldLock(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		orPanic(old.Lock(ctx, "/a/job"))
		old.set("old", "/a/job", "/a/job/state/x", "/a/job/other")
		// Without the flags, the hint would take the lock in another cell.
		program := "chubby --addrs " + now.options.Addrs[0] + " --cell " + now.options.Cell
		now.imports(old.backup(), "/a/job/state", exitNo, program+" lock -n /a/job -- "+program+" import")
		orPanic(now.Lock(ctx, "/a/job"))
		now.imports(old.backup(), "/a/job/state", exitDone, "3 created")
		now.has("old", "/a/job", "/a/job/state/x")
		now.has("-", "/a/job/other")
	})
}

// A job that was running in the backup does not run again, and a barrier that was held does not open.
func TestImportKeepsFilesOfHeldLocks(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		orPanic(orPanic(recipes.NewLocker[*chubby.Lock](old.Client, "/jobs", time.Hour)).Lock(ctx, "bill"))
		orPanic(orPanic(recipes.NewBarrier(old.Client, "/gate")).Hold(ctx))
		now.imports(old.backup(), "", exitDone, "")
		_, err := orPanic(recipes.NewLocker[*chubby.Lock](now.Client, "/jobs", time.Hour)).Lock(ctx, "bill")
		if !errors.Is(err, recipes.ErrRanBefore) {
			t.Errorf("the job gets %v, want ErrRanBefore", err)
		}
		if err := orPanic(recipes.NewBarrier(now.Client, "/gate")).Wait(ctx); !errors.Is(err, recipes.ErrBroken) {
			t.Errorf("Wait returns %v, want ErrBroken", err)
		}
	})
}

// The first round of a DoubleBarrier begins, at whichever moment an import creates its files.
func TestImportKeepsDoubleBarrierWorking(t *testing.T) {
	withImportCells(t, func(ctx context.Context, old, now *importCell) {
		playRound := func(c *chubby.Client) error {
			ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
			defer cancel()
			party, err := orPanic(recipes.NewDoubleBarrier(c, "/round", 1)).Enter(ctx)
			if err != nil {
				return err
			}
			return party.Leave(ctx)
		}
		orPanic(0, playRound(old.Client))
		backup, client := old.backup(), now.cell.Dial()
		now.cell.Delay(time.Millisecond, time.Millisecond)
		for delay := 300 * time.Microsecond; delay < 24*time.Millisecond; delay += time.Millisecond {
			played := make(chan error)
			time.AfterFunc(delay, func() { played <- playRound(client) })
			time.Sleep(8 * time.Millisecond)
			now.runImport(ctx, backup, "")
			if err := <-played; err != nil {
				now.t.Errorf("the round that starts after %v: %v", delay, err)
			}
			orPanic(0, now.DeleteTree(ctx, "/round"))
		}
	})
}
