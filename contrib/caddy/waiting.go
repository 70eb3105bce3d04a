package chubbycaddy

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/chubbygo/chubby"
	chubbycerts "github.com/chubbygo/chubby/contrib/certmagic"
)

// waitingStorage is a certmagic.Storage whose calls wait while the cell is unavailable: when Caddy
// starts, and after the node in this Caddy has stopped. Meanwhile Caddy serves the sites that need
// no new certificates. The calls wait and do not fail, because CertMagic gives up a certificate
// that it cannot load at the start.
type waitingStorage struct {
	mu        sync.Mutex
	storage   *chubbycerts.Storage // nil while the cell is unavailable
	available chan struct{}        // closed when storage is set
	fault     error                // why the node stopped or cannot be reopened; otherwise nil
}

var (
	_ certmagic.Storage   = (*waitingStorage)(nil)
	_ certmagic.TryLocker = (*waitingStorage)(nil)
)

func newWaitingStorage() *waitingStorage { return &waitingStorage{available: make(chan struct{})} }

func (l *waitingStorage) setClient(c *chubby.Client) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.storage, l.fault = chubbycerts.New(c, "/caddy"), nil
	close(l.available)
}

func (l *waitingStorage) setFault(fault error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.storage != nil {
		l.storage, l.available = nil, make(chan struct{})
	}
	l.fault = fault
}

// currentState returns the storage. If that is nil, available is closed when there is one again,
// and fault is the error of the node, if it has one.
func (l *waitingStorage) currentState() (s *chubbycerts.Storage, available <-chan struct{}, fault error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.storage, l.available, l.fault
}

// dialInBackground dials the cell until it responds. The returned function stops the attempts and
// closes the client.
func (l *waitingStorage) dialInBackground(o chubby.DialOptions) (end func() error) {
	ctx, stop := context.WithCancel(context.Background())
	var c *chubby.Client
	var dialling sync.WaitGroup
	dialling.Go(func() {
		for ctx.Err() == nil {
			var err error
			c, err = chubby.Dial(ctx, o)
			if err == nil {
				l.setClient(c)
				return
			}
			if ctx.Err() == nil {
				o.Logger.Error("the cell refuses this Caddy", "err", err)
			}
			sleepContext(ctx, dialTimeout)
		}
	})
	return func() error {
		stop()
		dialling.Wait()
		if c == nil {
			return nil
		}
		return c.Close()
	}
}

const (
	// reopenPauseMin and reopenPauseMax bound the backoff before a stopped node is opened again.
	reopenPauseMin = time.Second
	reopenPauseMax = 10 * time.Second
	// faultTimeout is how long a call waits after the node has stopped. It is long enough for at
	// least one attempt to reopen the node.
	faultTimeout = 15 * time.Second
)

// superviseNode serves the storage from n, and opens a new node whenever a fault has stopped the
// current one. Caddy runs for months, and would not be restarted because a disk was full for a
// moment. The returned function closes the node.
func (l *waitingStorage) superviseNode(n *chubby.Node, o chubby.Options) (end func() error) {
	ctx, stop := context.WithCancel(context.Background())
	l.setClient(n.Client)
	var supervisor sync.WaitGroup
	supervisor.Go(func() {
		for pause := reopenPauseMin; ; {
			opened := time.Now()
			select {
			case <-n.Done():
			case <-ctx.Done():
				return
			}
			l.setFault(n.Err()) // the node has logged the error
			n.Close()
			if time.Since(opened) > time.Minute {
				pause = reopenPauseMin
			}
			for reopened := false; !reopened; {
				if !sleepContext(ctx, pause) {
					return
				}
				pause = min(2*pause, reopenPauseMax)
				next, err := chubby.Open(o)
				if err != nil {
					l.setFault(err)
					o.Logger.Error("no certificate can be stored: the cell's node in this Caddy has stopped, "+
						"and cannot be opened again", "err", err)
					continue
				}
				n, reopened = next, true
			}
			l.setClient(n.Client)
		}
	})
	return func() error {
		stop()
		supervisor.Wait()
		return n.Close()
	}
}

// sleepContext waits for d. It returns false if ctx ends first.
func sleepContext(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// awaitStorage waits for the storage until ctx ends. After a fault it gives up after faultTimeout,
// so that the caller reports the fault.
func (l *waitingStorage) awaitStorage(ctx context.Context) (*chubbycerts.Storage, error) {
	s, available, fault := l.currentState()
	if fault != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, faultTimeout)
		defer cancel()
	}
	for s == nil {
		select {
		case <-available:
			s, available, _ = l.currentState()
		case <-ctx.Done():
			if fault != nil {
				return nil, fmt.Errorf("storage chubby: the cell's node in this Caddy has stopped: %w",
					errors.Join(fault, ctx.Err()))
			}
			return nil, fmt.Errorf("storage chubby: the cell has not answered yet: %w", ctx.Err())
		}
	}
	return s, nil
}

func (l *waitingStorage) Lock(ctx context.Context, name string) error {
	s, err := l.awaitStorage(ctx)
	if err != nil {
		return err
	}
	return s.Lock(ctx, name)
}

func (l *waitingStorage) TryLock(ctx context.Context, name string) (bool, error) {
	s, err := l.awaitStorage(ctx)
	if err != nil {
		return false, err
	}
	return s.TryLock(ctx, name)
}

func (l *waitingStorage) Unlock(ctx context.Context, name string) error {
	if s, _, _ := l.currentState(); s != nil {
		return s.Unlock(ctx, name)
	}
	return chubby.ErrNotHeld
}

func (l *waitingStorage) Store(ctx context.Context, key string, value []byte) error {
	s, err := l.awaitStorage(ctx)
	if err != nil {
		return err
	}
	return s.Store(ctx, key, value)
}

func (l *waitingStorage) Load(ctx context.Context, key string) ([]byte, error) {
	s, err := l.awaitStorage(ctx)
	if err != nil {
		return nil, err
	}
	return s.Load(ctx, key)
}

func (l *waitingStorage) Delete(ctx context.Context, key string) error {
	s, err := l.awaitStorage(ctx)
	if err != nil {
		return err
	}
	return s.Delete(ctx, key)
}

func (l *waitingStorage) Exists(ctx context.Context, key string) bool {
	s, err := l.awaitStorage(ctx)
	return err == nil && s.Exists(ctx, key)
}

func (l *waitingStorage) List(ctx context.Context, key string, recursive bool) ([]string, error) {
	s, err := l.awaitStorage(ctx)
	if err != nil {
		return nil, err
	}
	return s.List(ctx, key, recursive)
}

func (l *waitingStorage) Stat(ctx context.Context, key string) (certmagic.KeyInfo, error) {
	s, err := l.awaitStorage(ctx)
	if err != nil {
		return certmagic.KeyInfo{}, err
	}
	return s.Stat(ctx, key)
}
