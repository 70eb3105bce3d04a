package rights

import (
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

const election = "/app/leader"

// holdElection lets only the list "ops" write the election, adds principal to that list, and locks the
// election as the administrator.
func (c guardedCell) holdElection(principal string) *chubby.Lock {
	c.t.Helper()
	c.set("/acl/ops", "n0\n"+principal)
	c.createDir("/app", chubby.ACLNames{Write: "ops"})
	held, err := c.admin.Lock(c.t.Context(), election)
	must(c.t, err)
	return held
}

// startWaiting starts a call that waits for the election's lock, and returns once the call is queued.
func (c guardedCell) startWaiting(call func() error) <-chan error {
	c.t.Helper()
	events := c.admin.Watch(within(c.t, time.Minute), election, chubby.WatchOptions{})
	result := make(chan error, 1)
	go func() { result <- call() }()
	for e, err := range events {
		if must(c.t, err); e.Kind == chubby.EventLockContended {
			break
		}
	}
	return result
}

// A waiter that is taken off the list gets ErrPermission at its turn, and neither holds the lock nor writes its value.
func TestRevokedWaiterIsRefused(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, waiter *chubby.Client, principal string) {
		held, ctx := c.holdElection(principal), within(t, time.Minute)
		c.set(election, "good")
		campaign := c.startWaiting(func() error { return errOf(waiter.Campaign(ctx, election, []byte("revoked"))) })
		other, err := waiter.NewSession(ctx, chubby.SessionOptions{})
		must(t, err)
		lock := c.startWaiting(func() error { return errOf(other.Lock(ctx, election)) })
		c.set("/acl/ops", "n0")
		must(t, held.Unlock(ctx))

		wantRefused(t, "Campaign", <-campaign)
		wantRefused(t, "Lock", <-lock)
		wantValue(t, c.admin, election, "good")
		must(t, errOf(c.admin.TryLock(ctx, election)))
	})
}

// A mistake in a list costs no waiter its place, if it is fixed before the lock is free.
func TestWaiterOutlastsMistakeInList(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, waiter *chubby.Client, principal string) {
		held, ctx := c.holdElection(principal), within(t, time.Minute)
		result := c.startWaiting(func() error { return errOf(waiter.Campaign(ctx, election, []byte("next"))) })
		c.set("/acl/ops", "")
		c.set("/acl/ops", principal) // the holder needs no right to unlock
		must(t, held.Unlock(ctx), <-result)
		wantValue(t, c.admin, election, "next")
	})
}

// A waiter that has the right, and is refused for another reason, gets the error for that reason.
func TestListedWaiterLearnsRealReason(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, waiter *chubby.Client, principal string) {
		held, ctx := c.holdElection(principal), within(t, time.Minute)
		result := c.startWaiting(func() error { return errOf(waiter.Campaign(ctx, election, []byte("next"))) })
		must(t, errOf(c.admin.Create(ctx, election, nil, chubby.CreateOptions{Dir: true, Ephemeral: true})), held.Unlock(ctx))
		if err := <-result; !errors.Is(err, chubby.ErrIsDir) {
			t.Errorf("got %v, want ErrIsDir", err)
		}
	})
}
