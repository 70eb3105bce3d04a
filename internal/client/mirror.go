package client

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/notice"
	"github.com/chubbygo/chubby/internal/base/pace"
)

// A Client with a mirror has no addresses of its own. It takes those of the cell that renews the mirror, and
// enters no other cell, because the address of a dead replica can pass to another service.

// mirrorPause is the time between two searches. It is shorter than the time between two renewals, so that
// the Client sees one head follow the other.
const mirrorPause = time.Second

// awaitMirror gives the Client its first addresses. Each search counts as an attempt for MaxRetries.
func (r *Backend) awaitMirror(ctx context.Context) error {
	var warning notice.Condition
	var why error
	for began, retries := time.Now(), 0; ; retries++ {
		switch err := r.searchMirror(ctx); {
		case err == nil:
			r.transport.TryGo(r.followMirror)
			return nil
		case errors.Is(err, fault.ErrWrongCell), errors.Is(err, fault.ErrInsecureListen):
			return err
		case why == nil || ctx.Err() == nil: // A read that ctx has cut off says nothing about the store.
			why = err
		}
		if r.opts.MaxRetries > 0 && retries == r.opts.MaxRetries {
			return fmt.Errorf("%w: %w", fault.ErrNoQuorum, why)
		}
		if lasted := time.Since(began); lasted >= lockoutDelay && ctx.Err() == nil && warning.Lasts(time.Now(), lasted) {
			notice.Unlimited(r.opts.Logger).Warn(WaitingMessage, "addr", "the mirror", "err", why, "cure", unreachableCure)
		}
		if !sleep(ctx, pace.Jitter(mirrorPause), nil) {
			return fmt.Errorf("%w: %w: %w", fault.ErrNoQuorum, ctx.Err(), why)
		}
	}
}

// followMirror searches the mirror while no member works. Otherwise it asks a small cell for new members, because
// each cell begins with one voter, and the store may be down when that voter fails.
func (r *Backend) followMirror() {
	const enoughLinks = 3 // Then the Client hears of other members when one fails; see shouldDiscover.
	listPause, listAt := pace.Backoff{Min: mirrorPause, Max: 20 * time.Second}, time.Now()
	for sleep(r.ctx, pace.Jitter(mirrorPause), nil) {
		r.mu.Lock()
		works, home, links := r.hasWorkingHome(), r.mu.home, len(r.mu.links)
		r.mu.Unlock()
		var err error
		if !works {
			listPause.Reset()
			listAt, err = time.Now(), r.searchMirror(r.ctx)
		} else if links < enoughLinks && time.Now().After(listAt) && r.startDiscovery(home) {
			listAt = time.Now().Add(listPause.Next())
		}
		r.mu.Lock()
		r.mu.mirrorErr = err
		r.mu.Unlock()
	}
}

// searchMirror replaces the Client's addresses with those of the mirror's cell. Streams to that cell stay,
// because the mirror lists no nonvoters.
func (r *Backend) searchMirror(ctx context.Context) error {
	id, addrs, err := r.opts.Find(ctx)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.hasWorkingHome() {
		return nil
	}
	old, isNews := r.mu.links, r.mu.found != id
	r.mu.found, r.mu.links = id, nil // build a new slice, because readers may still have the old one
	for _, l := range old {
		if slices.Contains(addrs, l.addr) || l.isConnected() && r.mayEnter(l.conn.cell) {
			r.mu.links = append(r.mu.links, l)
		} else {
			l.cancel()
			isNews = true
		}
	}
	for _, addr := range addrs {
		if len(r.mu.links) < maxLinks && !slices.ContainsFunc(r.mu.links, func(l *memberLink) bool { return l.addr == addr }) {
			l := r.newLink(addr, true)
			r.mu.links, isNews = append(r.mu.links, l), true
			r.transport.TryGo(l.run)
		}
	}
	if isNews { // Otherwise thousands of clients would keep asking a cell that is busy with its election.
		life.Wake(r.checkHome)
		r.mu.changed.Fire()
	}
	return nil
}

// mayEnter reports whether c is the mirror's cell, or the Client has no mirror. The caller holds r.mu.
func (r *Backend) mayEnter(c cellIdentity) bool {
	return r.opts.Find == nil || r.mu.found == hex.EncodeToString(c.id[:])
}

// addMirrorError adds to err why the mirror leads to no cell, if that is so. The caller holds r.mu.
func (r *Backend) addMirrorError(err error) error {
	if r.mu.mirrorErr == nil {
		return err
	}
	return fmt.Errorf("%w: %v", err, r.mu.mirrorErr)
}
