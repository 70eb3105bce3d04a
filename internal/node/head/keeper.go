package head

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/protocol/register"
	"github.com/chubbygo/chubby/internal/state"
)

// Config is what a Keeper needs.
type Config struct {
	Cell, ID string
	Lease    *Lease        // nil with Join
	Grace    time.Duration // Options.GracePeriod
	Life     *life.Group   // owns the goroutines
	Logger   *slog.Logger

	// Credentials are public names. Replicas that can connect to each other have one in common, or have none.
	Credentials []string
}

// Replica is the incarnation that a Keeper works for. Its methods may be called concurrently.
type Replica interface {
	// ProposeKey gives the cell the key from which its line follows, unless it has one.
	ProposeKey(ctx context.Context) error
	// FindsCell reports whether a node at one of the addresses is in that cell, and has a Raft leader.
	FindsCell(ctx context.Context, cellID string, addrs []string, renewals uint64) bool
	// StillLeads reports whether the replica is the Raft leader, and no later one had been elected when the call began.
	StillLeads(ctx context.Context) bool
	// ReadMark is that of the replica's lifeline.Machine.
	ReadMark(server string) uint64
	// NoteEpoch makes the next cell's epoch greater than the given one. LastEpoch returns the greatest that the node has seen.
	NoteEpoch(epoch uint64)
	LastEpoch() uint64
}

// Keys is the part of the mirror that stores the keys. Its methods may be called concurrently, and only ReadOwner blocks.
type Keys interface {
	View() View
	// ReadOwner returns the cell of the saved keys, or a zero Head if there are none, and whether that cell had credentials.
	ReadOwner(ctx context.Context) (h Head, isSecured bool, err error)
	// Checkpoint returns the last save of this cell that the replica knows of, or zero.
	Checkpoint() Checkpoint
	// KeepsConfirmed reports whether this replica, as the Raft leader, never confirms a write that the mirror lacks.
	KeepsConfirmed() bool
	// Learn takes a head that names the replica's cell, and Forget is called for the head of a stranger.
	Learn(h Head, isSaver bool)
	Forget()
	// Recheck says that the store may have other values than the replica has last read.
	Recheck()
	// NoteWrite says that the replica has written the head, and so may be the saver.
	NoteWrite()
	// NoteTurn takes the result of each turn of Run.
	NoteTurn(err error)
}

// View is what a replica knows of its cell. It is zero until the replica has caught up.
type View struct {
	Root      *state.State
	CellID    string // "" for a survivor's copy
	HasLeader bool   // the replica has contact with a Raft leader
	Leads     bool   // the replica is that leader
	Votes     bool
	WantsVote bool
	Voters    []string // their addresses
	Members   int
	Company

	Server  string   // of this replica
	Servers []string // of the voters, with the witness
}

// Keeper is one incarnation's access to the head. It is safe for concurrent use.
type Keeper struct {
	config  Config
	value   register.Register
	replica Replica
	keys    Keys

	seen      atomic.Pointer[Head] // the last head that was read or written; nil if there is none
	sight     sight
	inquiry   inquiry
	standsIn  atomic.Bool               // this follower renews the head, because the Raft leader does not
	isUnsafe  atomic.Bool               // the store has failed a test
	failure   atomic.Pointer[error]     // of the last turn
	renewedAt atomic.Pointer[time.Time] // when the last successful write of a running head began
	due       chan struct{}             // wakes Run

	wroteRoll   atomic.Bool               // a write of this replica has had a roll
	renewsSince atomic.Pointer[time.Time] // no other replica of its cell has renewed the head since; nil if that is unknown
}

// NewKeeper returns a Keeper of the head in value, which it has not called yet.
func NewKeeper(c Config, value register.Register, r Replica, keys Keys) *Keeper {
	k := &Keeper{config: c, value: value, replica: r, keys: keys, due: make(chan struct{}, 1)}
	if c.Lease != nil {
		k.due = c.Lease.due
	}
	return k
}

// turns is what Run remembers between two turns.
type turns struct {
	version, pastVersion string        // what the last read has shown, and the version before it
	quiet                time.Duration // the pauses since that version appeared or a call failed; a hanging store adds nothing
	refused              error         // why that version could not be doubted; the reads between two attempts must not hide it
	hasOwned, hasTested  bool
}

// Run reads the head, decides by rules.go, and writes. So it renews the head while the replica has a
// Raft leader, and otherwise lets an unchanged head die.
func (k *Keeper) Run() {
	ctx, t := k.config.Life.Life(), new(turns)
	for pause := time.Duration(1); ; {
		began := time.Now()
		select {
		case <-time.After(pause):
		case <-k.due:
		case <-k.config.Life.Halted():
			return
		}
		t.quiet, pause = t.quiet+min(pause, time.Since(began)), retryInterval
		v := k.keys.View()
		// Nonvoters leave the store alone, so that its load does not grow with the fleet. But a single voter
		// without Join would pause if it alone missed the store.
		if v.HasLeader && !v.Votes && (len(v.Voters) > 1 || k.config.Lease == nil) {
			k.noteTurn(nil)
			k.standsIn.Store(false)
			continue
		}
		k.BeginLine(ctx, v)
		h, err := k.Read(ctx, 0)
		if h.version != t.version {
			t.version, t.pastVersion, t.quiet, t.refused = h.version, t.version, 0, nil
		}
		if v = k.keys.View(); err == nil { // The view comes second, so a head from before this node's bootstrap is harmless.
			err = k.tend(ctx, t, h, v)
			if t.refused = cmp.Or(err, t.refused); v.HasLeader {
				t.refused = nil
			}
		}
		switch {
		case k.config.Life.Stopped():
			return
		case err == nil && h.Phase == Doubted && h.isDeserted() && k.sight.age(h) < h.Wait+retryInterval: // It dies soon.
			pause = min(pause, max(h.Wait-k.sight.age(h), strikeInterval))
		case err == nil && v.HasLeader:
			pause = renewInterval
		case err == nil && v.Root == nil: // A term's first roll comes a moment before the view that is needed to write it.
			pause = min(pause, k.config.Lease.rollAge()+time.Millisecond)
		case err != nil && !errors.Is(err, ErrStranger):
			t.quiet = -pause
			k.sight.restart()
			k.keys.Recheck() // The store may have failed over, and lost the last save.
		}
		k.noteTurn(cmp.Or(err, t.refused))
	}
}

// BeginLine gives a cell without a line its key, and reports whether it has done so. After a failure, the next turn tries again.
func (k *Keeper) BeginLine(ctx context.Context, v View) bool {
	if !v.HasLeader || v.Root.Line() != "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, retryInterval)
	defer cancel()
	return k.replica.ProposeKey(ctx) == nil
}

func (k *Keeper) noteTurn(err error) {
	if err == nil {
		k.failure.Store(nil)
	} else {
		k.failure.Store(&err)
	}
	k.keys.NoteTurn(err)
}

// tend carries out the action that follows from a head.
func (k *Keeper) tend(ctx context.Context, t *turns, h Head, v View) error {
	if v.HasLeader && h.IsOwnedBy(v) {
		t.hasOwned = true
		isSaver := k.IsSaver(h, v)
		if k.keys.Learn(h, isSaver); !isSaver {
			k.standsIn.Store(false)
		}
	}
	o := k.observe(h)
	o.quiet, o.hasOwned, o.standsIn = t.quiet, t.hasOwned, k.standsIn.Load()
	if isDone, err := k.strike(ctx, o, h, v); isDone {
		return err
	}
	switch o.decide(h, v) {
	case renew:
		k.standsIn.Store(!v.Leads)
		if h = k.renewed(h, v); !t.hasTested && !h.IsEmpty() && t.pastVersion != "" {
			t.hasTested = true // A limit on the pace of writes may have fooled the test in Claim.
			k.testStore(ctx, h, t.pastVersion)
		}
		return k.write(ctx, h)
	case watch:
		return k.doubt(ctx, o, h)
	case outwait:
		return cmp.Or(k.doubt(ctx, o, h), h.strangerError())
	case stayAway:
		k.keys.Forget()
		return cmp.Or(k.prolong(ctx, o, h), h.strangerError())
	case giveUp:
		k.config.Life.Fail(fault.RestartableError{
			Err:  fmt.Errorf("%w: the mirror has passed to a newer cell, of %s, so this one shuts down", fault.ErrWrongCell, h.By),
			Cure: "restart the process",
		})
	}
	return nil
}

// doubt takes an unchanged head one step nearer to its death.
func (k *Keeper) doubt(ctx context.Context, o observer, h Head) error {
	if h.Phase == Doubted && o.mayOwn(h) {
		k.askVoters(h)
	}
	next, isDue := o.doubt(h)
	if !isDue {
		return nil
	}
	return k.writeDoubt(ctx, h, next)
}

// writeDoubt replaces h with next.
func (k *Keeper) writeDoubt(ctx context.Context, h, next Head) error {
	if err := k.write(ctx, next); err != nil { // All waiting replicas try at once, and losing that race is no fault of the store.
		if newer, _ := k.Read(ctx, 0); newer.IsEmpty() || newer.version == h.version {
			return err
		}
	}
	life.Wake(k.due) // The next silence begins with a read.
	return nil
}

// prolong keeps the head of another line from passing on before this cell's horizon.
func (k *Keeper) prolong(ctx context.Context, o observer, h Head) error {
	if k.config.Lease == nil {
		return nil
	}
	if next, isDue := o.prolong(h, k.config.Lease.left()); isDue {
		return k.write(ctx, next)
	}
	return nil
}

// observe returns what this replica knows beside h.
func (k *Keeper) observe(h Head) observer {
	c := &k.config
	return observer{
		cell: c.Cell, id: c.ID, credentials: c.Credentials, lacksJoin: c.Lease != nil,
		seen: k.sight.age(h), lastEpoch: k.replica.LastEpoch(), voters: k.inquiry.result(),
	}
}

// response is what the voters of a doubted head have done within the last deathTime.
type response int

const (
	notAsked    response = iota
	unreachable          // none has responded as a member of that cell with a Raft leader
	responding
)

// inquiry has the results of askVoters. It is safe for concurrent use.
type inquiry struct {
	mu struct {
		sync.Mutex
		isRunning        bool
		endedAt, foundAt time.Time
	}
}

func (q *inquiry) result() response {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case time.Since(q.mu.foundAt) < deathTime:
		return responding
	case time.Since(q.mu.endedAt) < deathTime:
		return unreachable
	}
	return notAsked
}

// askVoters looks for the cell of h. It does not wait, so that unreachable voters make no step of a head's death longer.
func (k *Keeper) askVoters(h Head) {
	q := &k.inquiry
	q.mu.Lock()
	isDue := !q.mu.isRunning && time.Since(q.mu.endedAt) >= renewInterval // Each question costs a TLS handshake.
	q.mu.isRunning = q.mu.isRunning || isDue
	q.mu.Unlock()
	if !isDue {
		return
	}
	k.config.Life.TryGo(func() {
		isFound := k.replica.FindsCell(k.config.Life.Life(), h.CellID, h.Voters, h.Renewals)
		q.mu.Lock()
		defer q.mu.Unlock()
		if q.mu.isRunning, q.mu.endedAt = false, time.Now(); isFound {
			q.mu.foundAt = q.mu.endedAt
		}
	})
}
