package chubbycmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	stored "github.com/chubbygo/chubby/internal/state/command"
)

// A batch must fit into one Txn. A larger key is a batch by itself.
const importBatchKeys, importBatchBytes = 128, 256 << 10

// importer walks through a backup, and makes the calls that importRules asks for. Each write fails
// if the key has changed since the importer read it, so an import undoes no concurrent write.
type importer struct {
	importRules
	dry         bool
	client      *chubby.Client
	withTimeout func(context.Context) (context.Context, context.CancelFunc)
	report      *importReport

	batch      []stored.Entry // parents come before their children
	batchBytes int
}

// run imports all keys. A client follows its addresses into a new cell, which lacks the keys that
// were imported until then, so run fails if the epoch has changed.
func (m *importer) run(ctx context.Context) error {
	before, err := m.readEpoch(ctx)
	if err != nil {
		return err
	}
	if err := m.walk(ctx, "/", ""); err != nil {
		return err
	}
	if err := m.flush(ctx); err != nil {
		return err
	}
	after, err := m.readEpoch(ctx)
	if err == nil && after != before {
		return fmt.Errorf("%w: a new cell has replaced the cell, and may lack the imported keys", chubby.ErrUncertain)
	}
	return err
}

func (m *importer) readEpoch(ctx context.Context) (uint64, error) {
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	return m.client.Epoch(ctx)
}

// walk imports key and the keys below it. Above PATH, it only prepares the locks on the way there.
// missingLock is the lock above key below which the cell can have no keys yet, if there is one.
func (m *importer) walk(ctx context.Context, key, missingLock string) (err error) {
	e, _ := m.backup.Get(key)
	aboveTop := len(key) < len(m.top)
	v, final := m.judgeInBackup(e)
	if !final && missingLock != "" {
		v, final = m.judgeBelowLock(missingLock), true
	}
	var ready, created bool
	if !final && isLockWithChildren(e) {
		if ready, created, err = m.prepareLock(ctx, e); !ready {
			missingLock = key
		}
	}
	switch {
	case created, err != nil:
		err = m.record(e, verdictCreate, err)
	case aboveTop, key == "/":
	case final:
		err = m.report.record(key, v)
	default:
		err = m.add(ctx, e)
	}
	if aboveTop && err == nil {
		dir := strings.TrimSuffix(key, "/") + "/"
		name, _, _ := strings.Cut(m.top[len(dir):], "/")
		return m.walk(ctx, dir+name, missingLock)
	}
	for after, more := "", e.Stat.Children > 0; more && err == nil; {
		var children []stored.Entry
		children, more, _ = m.backup.ListPart("", key, after, importBatchKeys, 0) // it cannot fail: key has children
		for i := 0; i < len(children) && err == nil; i++ {
			after = children[i].Path
			err = m.walk(ctx, after, missingLock)
		}
	}
	return err
}

// prepareLock reports whether the cell is ready for keys below the lock's file e. It creates that file
// only while somebody holds the lock. Otherwise the cell would take it for an ordinary file, and
// would refuse the service's own keys and elections below it.
func (m *importer) prepareLock(ctx context.Context, e stored.Entry) (ready, created bool, err error) {
	if err := m.flush(ctx); err != nil { // the batch may have e's parents
		return false, false, err
	}
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	now, err := m.client.Stat(ctx, e.Path)
	if errors.Is(err, chubby.ErrNotFound) {
		var l chubby.LockInfo
		if l, err = m.client.LockInfo(ctx, e.Path); len(l.Holders) > 0 {
			held := chubby.Sequencer{Cell: m.client.Cell(), Epoch: l.Epoch, Path: l.Path, Mode: l.Mode, Generation: l.Generation}
			created, err = m.create(ctx, []stored.Entry{e}, chubby.IfHolds(held))
		}
	}
	return created || now.Dir || now.LockGeneration != 0, created, err
}

// add puts e into the batch, after importing the batch if that is full.
func (m *importer) add(ctx context.Context, e stored.Entry) (err error) {
	size := len(e.Path) + len(e.Data)
	if len(m.batch) == importBatchKeys || m.batchBytes+size > importBatchBytes {
		err = m.flush(ctx)
	}
	m.batch, m.batchBytes = append(m.batch, e), m.batchBytes+size
	return err
}

func (m *importer) flush(ctx context.Context) error {
	keys := m.batch
	m.batch, m.batchBytes = nil, 0
	return m.importKeys(ctx, keys)
}

// importKeys compares keys with the cell, and creates the missing ones in one Txn. The comparisons
// run concurrently, so that a distant cell costs two round trips for the whole batch.
func (m *importer) importKeys(ctx context.Context, keys []stored.Entry) error {
	stats, errs := make([]chubby.Stat, len(keys)), make([]error, len(keys))
	read, cancel := m.withTimeout(ctx)
	var reads sync.WaitGroup
	for i, e := range keys {
		reads.Go(func() { stats[i], errs[i] = m.client.Stat(read, e.Path) })
	}
	reads.Wait()
	cancel()

	var missing []stored.Entry
	for i, e := range keys {
		v, err := m.judge(e, stats[i]), ignoreErrors(errs[i], chubby.ErrNotFound)
		if err == nil && v.outcome == importCreate {
			missing = append(missing, e)
			continue
		}
		if v.outcome == importOverwrite {
			v, err = m.replace(ctx, e, stats[i].Generation)
		}
		if err := m.record(e, v, err); err != nil {
			return err
		}
	}
	_, failure := m.create(ctx, missing)
	for i, e := range missing {
		var err error
		if isRefusal(failure) && len(missing) > 1 || errors.Is(failure, chubby.ErrExists) {
			// One key has failed the whole Txn, or the service has just created the key.
			err = m.importKeys(ctx, missing[i:i+1])
		} else {
			err = m.record(e, verdictCreate, failure)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// record reports the verdict on e, or the failure of a call for e. It returns an error that stops the import.
func (m *importer) record(e stored.Entry, v importVerdict, failure error) error {
	if isRefusal(failure) {
		v = judgeRefusal(failure)
	} else if failure != nil {
		return failure
	}
	return m.report.record(e.Path, v)
}

// create creates all keys or none, and reports whether it has created them.
func (m *importer) create(ctx context.Context, keys []stored.Entry, conds ...chubby.Cond) (bool, error) {
	if m.dry || len(keys) == 0 {
		return true, nil
	}
	txn := chubby.Txn{If: conds}
	for _, e := range keys {
		o := chubby.CreateOptions{Dir: e.Stat.Dir, TTL: time.Duration(e.TTL) * time.Millisecond}
		txn.Then = append(txn.Then, chubby.OpCreate(e.Path, e.Data, o))
	}
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	r, err := m.client.Txn(ctx, txn)
	return r.Succeeded, err
}

// replace overwrites the file e, which had this generation, unless it is a plan or a lock's file.
// No condition can say "never locked", and the batch's read may be many writes old. So replace reads
// again, and misses only a first lock that is granted within the last round trip.
func (m *importer) replace(ctx context.Context, e stored.Entry, generation uint64) (importVerdict, error) {
	ctx, cancel := m.withTimeout(ctx)
	defer cancel()
	if lock := plannerOf(e); lock != "" {
		planner, err := m.client.Stat(ctx, lock)
		if err = ignoreErrors(err, chubby.ErrNotFound); err != nil || planner.LockGeneration != 0 {
			return m.skip(e, reasonPlan), err
		}
	}
	now, err := m.client.Stat(ctx, e.Path)
	v := m.judge(e, now)
	if v.outcome == importOverwrite && !m.dry {
		_, err = m.client.Set(ctx, e.Path, e.Data, chubby.IfGeneration(generation))
	}
	return v, err
}
