package head

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/rule"
)

// FindTime is how long Find watches a head for a renewal, which is due sooner.
const FindTime = renewInterval + 2*retryInterval

// Store is a chubby.Mirror.
type Store interface {
	Load(ctx context.Context, name string) (value []byte, version string, err error)
	Swap(ctx context.Context, name, version string, value []byte) error
}

// Finder leads remote clients to the cell of a mirror. It only reads the head. It is a Store too, so that
// callers which share it need not each wait for a renewal. It is safe for concurrent use.
type Finder struct {
	Store
	sight sight
}

// FinderOf returns s if it is a Finder, and otherwise a new Finder for s.
func FinderOf(s Store) *Finder {
	if f, ok := s.(*Finder); ok {
		return f
	}
	return &Finder{Store: s}
}

// Find returns the ID of the cell that renews the head, and the addresses of its voters. It waits up to FindTime
// for a renewal, because the head in a copy of the store names the original's cell. For cell "", any name will do.
//
// With an error, addrs are the head's last addresses, which are good only for a diagnosis. The error is
// ErrWrongCell, or else has a cause and a fix, which "; " separates.
func (f *Finder) Find(ctx context.Context, cell string) (id string, addrs []string, err error) {
	pause := pace.Backoff{Min: retryInterval / 4, Max: retryInterval}
	for end := time.Now().Add(FindTime); ; {
		h, failure := f.readHead(ctx, cell)
		if failure != nil {
			if err != nil && ctx.Err() != nil { // The store has responded until the caller gave up.
				return "", addrs, err
			}
			return "", nil, failure
		}
		f.sight.note(h)
		// A follower renews the head for a Raft leader that has been silent.
		mayLive := h.Phase == Running && len(h.Voters) > 0 && f.sight.age(h) < silence+FindTime
		if mayLive && f.sight.showsRenewal(h) {
			return h.CellID, h.Voters, nil
		}
		addrs, err = h.Voters, h.unrenewedError()
		if !mayLive || !time.Now().Before(end) || !life.Sleep(ctx, min(pause.Next(), time.Until(end))) {
			return "", addrs, err
		}
	}
}

func (f *Finder) readHead(ctx context.Context, cell string) (Head, error) {
	ctx, cancel := context.WithTimeout(ctx, slowTimeout)
	defer cancel()
	value, version, err := f.Load(ctx, "head")
	if err != nil {
		return Head{}, fmt.Errorf("cannot read the mirror's store: %s; repair the store or the access to it", AsClause(err))
	}
	if version == "" {
		return Head{}, errors.New("the mirror is empty; start a replica, or check the mirror's name")
	}
	h, err := Parse(value)
	if err != nil {
		return Head{}, errors.New(err.Error()) // The replicas may repair it, so it is no ErrCorrupt to a client.
	}
	if cell != "" && h.Cell != cell {
		return Head{}, fmt.Errorf("%w: the mirror belongs to cell %q, not %q", fault.ErrWrongCell, h.Cell, cell)
	}
	h.Voters = slices.DeleteFunc(h.Voters, func(addr string) bool {
		return rule.CheckAddr(addr) != nil || rule.AddrsAndFiles.IsFile(addr)
	})
	return h, nil
}

// unrenewedError says why h leads a client to no cell.
func (h Head) unrenewedError() error {
	const cause = "no cell renews the mirror"
	switch {
	case h.Phase == Closed:
		return errors.New(cause + ", because its last cell has closed; start a replica")
	case len(h.Voters) == 0 && h.CellID != "":
		return errors.New("the mirror lists no addresses; upgrade the replicas, or give their addresses instead of the mirror")
	case !h.Leased:
		return errors.New(cause + "; check that the replicas run and reach the store, and read their logs")
	}
	return fmt.Errorf("%s; start a replica unless one is running, which takes over in about %v if the last cell has died",
		cause, roundWait(h.Wait))
}

// AsClause returns a store's error as a part of a cause. Its sentinels must not pass for the result of a call.
func AsClause(err error) string {
	return strings.NewReplacer("; ", ", ", "\n", ", ").Replace(fmt.Sprintf("%.1000s", err))
}

func roundWait(d time.Duration) time.Duration { return max(d.Round(time.Second), time.Second) }
