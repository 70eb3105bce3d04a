package main

import (
	"context"
	"fmt"
	"sync"
)

// lockTable is the leader's part of a lock on a replicated map: locking sets a key if it is absent,
// and unlocking deletes the key. Waiters queue in the leader's memory, so they add nothing to the
// log and do not starve. The lock has no session and no fencing token.
type lockTable struct {
	propose func(ctx context.Context, c command) (applied bool, err error)

	mu     sync.Mutex
	queues map[string]chan struct{} // by path: a semaphore with one slot, which the holder occupies
}

func newLockTable(propose func(context.Context, command) (bool, error)) *lockTable {
	return &lockTable{propose: propose, queues: make(map[string]chan struct{})}
}

func (t *lockTable) handle(ctx context.Context, kind byte, path string) error {
	switch kind {
	case reqLock:
		return t.lock(ctx, path)
	case reqUnlock:
		return t.unlock(ctx, path)
	}
	return fmt.Errorf("request of kind %d", kind)
}

// queueFor returns the semaphore of path. Callers get its slot in the order of their arrival,
// because the runtime serves blocked senders in that order.
func (t *lockTable) queueFor(path string) chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	queue, ok := t.queues[path]
	if !ok {
		queue = make(chan struct{}, 1)
		t.queues[path] = queue
	}
	return queue
}

// lock waits in the queue and then sets the key. If the key was set under another leader, lock
// returns an error and the measurement fails, as it does without a leader.
func (t *lockTable) lock(ctx context.Context, path string) error {
	queue := t.queueFor(path)
	select {
	case queue <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	won, err := t.propose(ctx, command{opSetNX, path, "held"})
	if err == nil && !won {
		err = fmt.Errorf("lock %s: held since another leader", path)
	}
	if err != nil {
		<-queue
	}
	return err
}

func (t *lockTable) unlock(ctx context.Context, path string) error {
	if _, err := t.propose(ctx, command{op: opDelete, key: path}); err != nil {
		return err
	}
	select {
	case <-t.queueFor(path):
	default: // The lock was taken under another leader.
	}
	return nil
}

// mapLocker is a locker that sends its requests to the leader's lockTable.
type mapLocker struct {
	request func(ctx context.Context, kind byte, body []byte) ([]byte, error)
	path    string
}

func (l *mapLocker) Lock(ctx context.Context, path string) error {
	l.path = path
	_, err := l.request(ctx, reqLock, []byte(path))
	return err
}

func (l *mapLocker) Unlock(ctx context.Context) error {
	_, err := l.request(ctx, reqUnlock, []byte(l.path))
	return err
}

func (l *mapLocker) Close() error { return nil }
