package lifeline

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

const (
	// linesWanted is two, so that a process is covered while one member restarts, or dies with it.
	linesWanted = 2

	lookPauseMin = 20 * time.Millisecond // between looks for a member, while a lifeline is missing
	lookPauseMax = time.Second

	brokenPauseMin = 50 * time.Millisecond // after a member was not reached, or a lifeline broke
	brokenPauseMax = 5 * time.Second

	refusedPauseMax = time.Minute // the member may be upgraded, or have room again

	// One lost segment spoils an attempt, so the first ones are repeated soon. Later ones are rare,
	// because older kernels log each segment that they drop.
	unarmedPauseMin = time.Second
	unarmedPauseMax = 10 * time.Minute

	nameTimeout = 100 * time.Millisecond // how long Add waits for a lifeline that takes no names
)

// Member is a member of the cell to which a lifeline can go.
type Member struct {
	ID     string // of its node
	Server string // raft's ID of it
	Addr   string
	Cell   wire.CellID
	Epoch  uint64
}

// Config is what a Holder needs. The functions may be called concurrently.
type Config struct {
	// Members returns the members to which lifelines can go now.
	Members func(context.Context) []Member
	// Dial connects to a member. Nothing but the Holder may close what it returns.
	Dial func(context.Context, Member) (Conn, error)
	// Unsupported is why this process can have no lifelines, or nil.
	Unsupported error
	// Diskless says that this process is a member that cannot come back.
	Diskless bool
	Logger   *slog.Logger
}

// Holder keeps the lifelines of one Node or dialled Client, and names its sessions on each. Its
// methods are safe for concurrent use.
type Holder struct {
	c Config

	mu struct {
		sync.Mutex
		sessions    map[uint64]uint64   // their epochs, by ID; at most SessionsMax
		surplus     map[uint64]struct{} // sessions for which there was no room
		lines       map[string]*line    // by Member.Server; those that are being armed too
		failures    map[string]*failure // by Member.Server
		unsupported error
		warned      bool // the log says that the process is not covered
	}
}

// failure is why the last lifeline to a member has ended, and when to try again.
type failure struct {
	member          string
	err             error
	retry           time.Time
	broken, refused pace.Pause
	unarmed         pace.Pause
}

var errNewEpoch = errors.New("the cell has a newer epoch")

// NewHolder returns a Holder without lifelines. Run makes them.
func NewHolder(c Config) *Holder {
	h := &Holder{c: c}
	h.mu.sessions = make(map[uint64]uint64)
	h.mu.surplus = make(map[uint64]struct{})
	h.mu.lines = make(map[string]*line)
	h.mu.failures = make(map[string]*failure)
	h.mu.unsupported = c.Unsupported
	return h
}

// Run keeps lifelines until ctx ends, and then ends them with a goodbye.
func (h *Holder) Run(ctx context.Context) {
	var wg sync.WaitGroup
	for range linesWanted {
		wg.Go(func() { h.keepLine(ctx) })
	}
	wg.Wait()
}

// keepLine keeps one lifeline, to one member after the other.
func (h *Holder) keepLine(ctx context.Context) {
	pause := pace.Pause{Min: lookPauseMin, Max: lookPauseMax}
	for ctx.Err() == nil {
		members := h.c.Members(ctx)
		if err := h.unsupported(); err != nil && len(members) > 0 {
			h.warnUncovered(err)
			return
		}
		lineCtx, cancel := context.WithCancelCause(ctx)
		l := h.chooseMember(members, cancel)
		if l == nil {
			cancel(nil)
			select {
			case <-time.After(pause.Next()):
			case <-ctx.Done():
			}
			continue
		}
		err := h.hold(lineCtx, l)
		cancel(nil)
		lasting := h.noteEnd(l, err)
		if ctx.Err() == nil {
			h.c.Logger.Debug("no lifeline", "member", l.member.ID, "err", err)
			if lasting {
				h.warnUncovered(err)
			}
		}
		pause.Reset()
	}
}

func (h *Holder) unsupported() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.mu.unsupported
}

// chooseMember begins a line to a member that has none, and that may be tried now. It returns nil if
// there is no such member. The choice is random, so that many clients spread over the members.
func (h *Holder) chooseMember(members []Member, cancel context.CancelCauseFunc) *line {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.mu.failures, func(server string, _ *failure) bool {
		return !slices.ContainsFunc(members, func(m Member) bool { return m.Server == server })
	})
	for _, i := range rand.Perm(len(members)) {
		m := members[i]
		f := h.mu.failures[m.Server]
		if h.mu.lines[m.Server] == nil && (f == nil || !time.Now().Before(f.retry)) {
			l := &line{member: m, cancel: cancel, wake: make(chan struct{}, 1), written: make(chan struct{})}
			h.mu.lines[m.Server] = l
			return l
		}
	}
	return nil
}

// beginChanges has a line name the sessions that there are, and all that come.
func (h *Holder) beginChanges(l *line) {
	h.mu.Lock()
	defer h.mu.Unlock()
	l.changes = make(map[uint64]operation)
	for session, epoch := range h.mu.sessions {
		l.addName(session, epoch)
	}
}

// addName reports whether the line is to name the session. In another epoch the same ID may be the
// session of another process. Called with Holder.mu held.
func (l *line) addName(session, epoch uint64) bool {
	if epoch > l.member.Epoch {
		l.cancel(errNewEpoch)
	}
	if l.changes == nil || epoch != l.member.Epoch {
		return false
	}
	l.changes[session] = opName
	life.Wake(l.wake)
	return true
}

// takeChanges returns what is to be written, and the channel to close afterwards.
func (h *Holder) takeChanges(l *line) (map[uint64]operation, chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	changes, written := l.changes, l.written
	l.changes, l.written = make(map[uint64]operation), make(chan struct{})
	return changes, written
}

func (h *Holder) noteArmed(l *line) {
	h.mu.Lock()
	warned := h.mu.warned
	l.armed, h.mu.warned = true, false
	delete(h.mu.failures, l.member.Server)
	h.mu.Unlock()
	if warned {
		h.c.Logger.Info("a crash of this process frees its locks at once", "lifeline", l.member.ID)
	}
}

// noteEnd forgets a line, and decides when to try its member again. It reports whether the reason is
// likely to last.
func (h *Holder) noteEnd(l *line, err error) (lasting bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.mu.lines, l.member.Server)
	close(l.written)
	f := h.mu.failures[l.member.Server]
	if f == nil {
		f = &failure{
			member:  l.member.ID,
			broken:  pace.Pause{Min: brokenPauseMin, Max: brokenPauseMax},
			refused: pace.Pause{Min: unarmedPauseMin, Max: refusedPauseMax},
			unarmed: pace.Pause{Min: unarmedPauseMin, Max: unarmedPauseMax},
		}
		h.mu.failures[l.member.Server] = f
	}
	pause := &f.broken
	switch {
	case errors.Is(err, ErrUnsupported):
		h.mu.unsupported = err
	case errors.Is(err, ErrUnsigned):
		pause, lasting = &f.unarmed, true
	case errors.Is(err, ErrRefused):
		pause, lasting = &f.refused, true
	}
	f.err, f.retry = err, time.Now().Add(pause.Next())
	return lasting
}

// warnUncovered logs once that the process has no lifeline, unless it has one.
func (h *Holder) warnUncovered(cause error) {
	h.mu.Lock()
	news := !h.mu.warned && len(h.armedMembers()) == 0
	h.mu.warned = h.mu.warned || news
	h.mu.Unlock()
	if news {
		h.c.Logger.Warn("a crash of this process frees its locks only after their lease", "cause", cause)
	}
}

// armedMembers is called with mu held.
func (h *Holder) armedMembers() []string {
	var ids []string
	for _, l := range h.mu.lines {
		if l.armed {
			ids = append(ids, l.member.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

// Add names a session that the cell has opened for this process. It returns when the kernel has the
// name for each armed lifeline, so that a crash right after it is covered, or after 100 ms.
func (h *Holder) Add(session, epoch uint64) {
	var waits []chan struct{}
	h.mu.Lock()
	if len(h.mu.sessions) < SessionsMax {
		h.mu.sessions[session] = epoch
		for _, l := range h.mu.lines {
			if l.addName(session, epoch) {
				waits = append(waits, l.written)
			}
		}
	} else {
		h.mu.surplus[session] = struct{}{}
	}
	h.mu.Unlock()
	timeout := time.NewTimer(nameTimeout)
	defer timeout.Stop()
	for _, written := range waits {
		select {
		case <-written:
		case <-timeout.C:
			return
		}
	}
}

// Remove takes back the name of a session that has ended. It does not wait.
func (h *Holder) Remove(session uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.mu.surplus, session)
	epoch, named := h.mu.sessions[session]
	delete(h.mu.sessions, session)
	for _, l := range h.mu.lines {
		switch {
		case !named || l.changes == nil || epoch != l.member.Epoch:
		case l.changes[session] == opName:
			delete(l.changes, session)
		default:
			l.changes[session] = opForget
			life.Wake(l.wake)
		}
	}
}

// Status returns the IDs of the members to which a lifeline is armed. trouble says why a crash
// would leave sessions to their leases, and is nil if it would not.
func (h *Holder) Status() (members []string, trouble error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	members = h.armedMembers()
	switch {
	case len(members) > 0 && len(h.mu.surplus) > 0:
		return members, fmt.Errorf("a lifeline names at most %d sessions, and %d more were opened", SessionsMax, len(h.mu.surplus))
	case len(members) > 0:
		return members, nil
	case h.mu.unsupported != nil:
		return nil, h.mu.unsupported
	case len(h.mu.failures) == 0:
		return nil, errors.New("no lifeline is armed yet")
	}
	byReason := make(map[string][]string)
	for _, f := range h.mu.failures {
		byReason[f.err.Error()] = append(byReason[f.err.Error()], f.member)
	}
	var parts []string
	for reason, ids := range byReason {
		slices.Sort(ids)
		parts = append(parts, fmt.Sprintf("to %s: %s", strings.Join(ids, ", "), reason))
	}
	slices.Sort(parts)
	return nil, errors.New(strings.Join(parts, "; "))
}
