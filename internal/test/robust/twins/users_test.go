package twins

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

var (
	// errUnsafe marks what must not happen in any attempt of a play.
	errUnsafe      = errors.New("a promise is broken")
	errTwoCells    = fmt.Errorf("%w: there is a second cell", errUnsafe)
	errTwoLeaders  = fmt.Errorf("%w: there are two leaders", errUnsafe)
	errLostWrite   = fmt.Errorf("%w: an acknowledged write is lost", errUnsafe)
	errLostSession = errors.New("the remote client has lost its session")
	errNoWrite     = errors.New("the remote client cannot write")
	errNoLeader    = errors.New("no candidate leads")
)

// users use a cell during a rollout, and note each broken promise. Every node campaigns in one
// election, one remote client keeps writing new keys, and another remote client holds a lock.
type users struct {
	t       *testing.T
	cell    *chubbytest.Cell
	cellID  string
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	writer atomic.Pointer[chubby.Client]
	lock   *chubby.Lock
	lease  time.Duration // of the lock's holder

	mu struct {
		sync.Mutex
		faults      []error
		written     []string          // the keys of all acknowledged writes
		slowest     time.Duration     // of those writes
		leadership  context.Context   // of the election's latest leader
		raftLeaders map[uint64]string // by term
	}
}

func startUsers(t *testing.T, cell *chubbytest.Cell, writePause time.Duration) *users {
	u := &users{t: t, cell: cell, cellID: cell.Leader().Status().CellID}
	u.ctx, u.cancel = context.WithCancel(t.Context())
	u.mu.raftLeaders = make(map[uint64]string)
	for _, n := range cell.Nodes() {
		u.campaign(n)
	}
	u.repeat(u.inspectNodes, 200*time.Millisecond)
	u.repeat(u.writeKey, writePause)
	return u
}

func (u *users) String() string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return fmt.Sprintf("%d Raft leaders, %d writes, the slowest in %.1f s",
		len(u.mu.raftLeaders), len(u.mu.written), u.mu.slowest.Seconds())
}

func (u *users) repeat(action func(), pause time.Duration) {
	u.running.Go(func() {
		for u.ctx.Err() == nil {
			action()
			time.Sleep(pause)
		}
	})
}

// noteFault keeps the first fault of each kind. The caller holds mu.
func (u *users) noteFault(kind error, format string, args ...any) {
	if !errors.Is(errors.Join(u.mu.faults...), kind) {
		u.mu.faults = append(u.mu.faults, fmt.Errorf("%w: %s", kind, fmt.Sprintf(format, args...)))
	}
}

// campaign runs a candidate until its node stops.
func (u *users) campaign(n *chubby.Node) {
	id := n.Status().ID
	lead := func(ctx context.Context, _ *chubby.Leadership) error {
		u.mu.Lock()
		if u.mu.leadership != nil && u.mu.leadership.Err() == nil {
			u.noteFault(errTwoLeaders, "%s was elected while its predecessor still led", id)
		}
		u.mu.leadership = ctx
		u.mu.Unlock()
		<-ctx.Done()
		return nil
	}
	u.running.Go(func() { n.RunLeader(u.ctx, "/election", nil, lead) })
}

func (u *users) hasLeader() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.mu.leadership != nil && u.mu.leadership.Err() == nil
}

func (u *users) inspectNodes() {
	for _, n := range u.cell.Nodes() {
		u.inspectStatus(n.Status())
	}
}

func (u *users) inspectStatus(s chubby.Status) {
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case s.CellID != "" && s.CellID != u.cellID:
		u.noteFault(errTwoCells, "%s is in it", s.ID)
	case s.Role == chubby.RoleLeader:
		u.mu.raftLeaders[s.Term] = s.ID
	}
}

// restartClients replaces the writer. The lock's holder has both secrets from the start, so it
// restarts only for another lease.
func (u *users) restartClients(o chubby.DialOptions) error {
	writer, err := u.dial(o)
	if err != nil {
		return err
	}
	if old := u.writer.Swap(writer); old != nil {
		old.Close()
	}
	if o.SessionLease == u.lease {
		return nil
	}
	if o.Secret != nil {
		o.Secret, o.SecondSecret = secret, newSecret
	}
	return u.restartHolder(o)
}

func (u *users) restartHolder(o chubby.DialOptions) error {
	if u.lock != nil {
		if err := u.releaseLock(); err != nil {
			return err
		}
	}
	holder, err := u.dial(o)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(u.ctx, rolloutPatience)
	defer cancel()
	lock, err := holder.Lock(ctx, "/lock")
	if err == nil {
		u.lock, u.lease = lock, o.SessionLease
	}
	return err
}

// releaseLock checks that the cell still knows the holder's session, and then closes the session.
func (u *users) releaseLock() error {
	ctx, cancel := context.WithTimeout(u.t.Context(), rolloutPatience)
	defer cancel()
	session := u.lock.Session()
	if _, err := session.TryLock(ctx, "/second-lock"); err != nil {
		return fmt.Errorf("%w: %w", errLostSession, err)
	}
	return session.Close(ctx)
}

func (u *users) dial(o chubby.DialOptions) (*chubby.Client, error) {
	ctx, cancel := context.WithTimeout(u.ctx, rolloutPatience)
	defer cancel()
	client, err := chubby.Dial(ctx, o)
	if err == nil {
		u.t.Cleanup(func() { client.Close() })
	}
	return client, err
}

func (u *users) writeKey() {
	writer, began := u.writer.Load(), time.Now()
	if writer == nil {
		return
	}
	path := fmt.Sprint("/written-", began.UnixMilli())
	// The values are large enough to fill the smallest log, so that some nodes need snapshots.
	if _, err := writer.Set(u.ctx, path, make([]byte, 1<<10)); err != nil {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.mu.written, u.mu.slowest = append(u.mu.written, path), max(u.mu.slowest, time.Since(began))
}

func (u *users) countWrites() int {
	u.mu.Lock()
	defer u.mu.Unlock()
	return len(u.mu.written)
}

// awaitWrite waits for a write that begins after the call. That may be the second one to finish.
func (u *users) awaitWrite() error {
	want := u.countWrites() + 2
	if !awaitCondition(func() bool { return u.countWrites() >= want }) {
		return errNoWrite
	}
	return nil
}

// finish stops the users, and returns all that went wrong for them.
func (u *users) finish() error {
	errs := []error{u.awaitWrite(), u.releaseLock()}
	if !awaitCondition(u.hasLeader) {
		errs = append(errs, errNoLeader)
	}
	u.cancel()
	u.running.Wait()
	for _, n := range u.cell.Nodes() {
		errs = append(errs, u.checkKeys(n, u.mu.written))
	}
	return errors.Join(append(errs, u.mu.faults...)...)
}

func (u *users) checkKeys(n *chubby.Node, written []string) error {
	ctx, cancel := context.WithTimeout(u.t.Context(), 20*time.Second)
	defer cancel()
	entries, err := n.List(ctx, "/")
	if err != nil {
		return err
	}
	for _, path := range written {
		if !slices.ContainsFunc(entries, func(e chubby.Entry) bool { return e.Path == path }) {
			return fmt.Errorf("%w: %s lacks %s", errLostWrite, n.Status().ID, path)
		}
	}
	return nil
}
