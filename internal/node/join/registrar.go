package join

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/transport"
)

// IntervalMax is the longest pause between two attempts to find the cell.
const IntervalMax = 5 * time.Second

// Config is what a Registrar works by. Fields that chubby.Options has too are explained there.
type Config struct {
	leadership.Settings

	ID                string
	Listen, Advertise string
	Peers             map[string]string
	Join              []string
	JoinOnly          bool
	Nonvoter          bool
	StartInterval     time.Duration
	MajorityTimeout   time.Duration // how long a diskless node waits for a majority that cannot come back
	Epoch             func() uint64 // that of a cell which is founded now

	Life   *life.Group
	Logger *slog.Logger

	// Renamed is told when the node takes another incarnation, which it does only before Start. May be nil.
	Renamed func(server raft.ServerID)
	// Start runs raft on a store that belongs to a cell. It is called once at most, before Decided is closed.
	Start func(cell [16]byte, epoch uint64) error
	// Leave ends the sessions of a node that was removed, and the node. Its disk knows by then.
	Leave func()
}

// Registrar brings a node into its cell and looks after its membership. All methods are safe for concurrent use after Connect.
type Registrar struct {
	c         Config
	disk      disk
	net       network
	cell      cell
	resolver  *resolver // for a node with Expect
	trial     *trial
	voted     atomic.Bool   // this process has seen itself as a voter
	life      string        // a random number of this process
	behindNAT string        // its own address, which it cannot dial; seek's, and then survey's
	looked    time.Time     // when a member said last that no other process runs as this one; keep's
	decided   chan struct{} // closed when raft runs, or never will
	wake      chan struct{} // cap 1: somebody whom this node does not know wants to speak raft to it
	news      chan struct{} // cap 1: before raft runs, somebody else stands otherwise than before
	mu        struct {
		sync.Mutex
		obstacle error                     // why the node is in no cell yet, or stays in one without a future
		last     raft.ServerID             // the leader that said that this node was removed
		members  []raft.Server             // as the cell leader named them, and where they are; while this log may be too old to know
		asks     bool                      // the node is in no cell, and wants to be taken in
		heard    map[string]string         // how each possible founder stood when it asked last
		refused  map[raft.ServerID]refusal // members of which a second process was refused here
		own      string                    // where others reach this node, as it found out; "" = it was told, or does not know yet
		parts    bool                      // it is being removed because it asked for that
	}
}

// disk keeps the node's membership: a storage.Store.
type disk interface {
	Identity() storage.Identity
	Founding() (storage.Founding, bool)
	Takers() []raft.Server
	SavedList() (list storage.Founding, bound bool)
	SaveList(list storage.Founding, bound bool) error
	Renew() error
	Found(storage.Founding) error
	Joined(storage.Joining) error
	Granted() error
	Removed() error
}

// network is the node's transport.
type network interface {
	Addr() string
	CellID() wire.CellID
	Silence() time.Duration
	CallAddr(ctx context.Context, addr string, k wire.Kind, payload []byte) (transport.PeerInfo, []byte, error)
	Resolve(ctx context.Context, addr string) ([]string, error)
}

// cell is the node's part in its cell.
type cell interface {
	running() bool // all but CallTimeout is for a node that runs raft
	leader() raft.ServerID
	lastContact() time.Time // with the leader; zero: none yet
	Leads() bool
	Configuration() raft.Configuration
	votes(id raft.ServerID) bool // by a configuration that is committed
	Serve(ctx context.Context, q *wire.MemberCall) (a *wire.MemberAnswer, leads bool, err error)
	AskOnce(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error)
	CallTimeout() time.Duration
}

// part is a member.Node as its registrar sees it.
type part struct{ *member.Node }

func (p part) running() bool          { return p.Raft() != nil }
func (p part) lastContact() time.Time { return p.Raft().LastContact() }
func (p part) leader() raft.ServerID  { _, id := p.Raft().LeaderWithID(); return id }
func (p part) votes(id raft.ServerID) bool {
	committed, f := p.Raft().CommitIndex(), p.Raft().GetConfiguration() // in this order
	if f.Error() != nil || f.Index() > committed {
		return false
	}
	s, ok := leadership.FindServer(f.Configuration(), id)
	return ok && s.Suffrage == raft.Voter
}

// New makes the registrar of a node that has no disk and no network yet. Connect comes before anything else but LastLeader.
func New(c Config) *Registrar {
	return &Registrar{c: c, life: newLife(), trial: newTrial(c), decided: make(chan struct{}), wake: make(chan struct{}, 1), news: make(chan struct{}, 1)}
}

// Connect gives the registrar the node's disk, its way to others and its part in the cell. The transport may ask Authorize, Vouch and
// Addresses once it has been given here.
func (r *Registrar) Connect(s *storage.Store, t *transport.Transport, m *member.Node) {
	r.disk, r.net, r.cell = s, t, part{m}
	r.resolver = &resolver{names: r.c.Join, memory: max(r.c.MajorityTimeout, toldFor), life: r.c.Life, resolve: t.Resolve}
	t.Handle(wire.KindFound, r.answer)
}

// server is this node's server id.
func (r *Registrar) server() raft.ServerID {
	return raft.ServerID(r.c.ID + "." + r.disk.Identity().Incarnation)
}

// Enter brings the node into its cell: at once when its disk knows which that is, or when it is to be one of its own, and else in
// the background, until it succeeds or the node ends.
func (r *Registrar) Enter() error {
	id := r.disk.Identity()
	f, founded := r.disk.Founding()
	var enter func() error
	switch {
	case founded:
		enter = func() error { return r.start(CellID(r.c.Cell, f), f.Epoch) }
	case id.Joined:
		r.learn(r.disk.Takers())
		enter = func() error { return r.start(id.CellID, id.Epoch) }
	case r.c.JoinOnly || len(r.c.Join) > 0 || len(r.seeker().Addrs()) > 0:
		r.c.Life.Go(r.seek)
		return nil
	default:
		enter = func() error { return r.adopt(r.alone()) }
	}
	defer close(r.decided)
	return enter()
}

// start runs raft, and has the node look after its membership.
func (r *Registrar) start(cell [16]byte, epoch uint64) error {
	if r.c.Diskless {
		r.trial.skipIfFirstStart(epoch, r.c.Epoch())
	}
	if err := r.c.Start(cell, epoch); err != nil {
		return err
	}
	r.voted.Store(r.votes())
	r.c.Life.Go(r.keep)
	if r.c.Expect > 0 {
		r.c.Life.Go(r.survey)
	}
	return nil
}

// Decided is closed when raft runs, or never will.
func (r *Registrar) Decided() <-chan struct{} { return r.decided }

// Obstacle tells why the node is in no cell yet, or why it cannot leave one without a majority; nil if nothing is known.
func (r *Registrar) Obstacle() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.obstacle
}

func (r *Registrar) setObstacle(err error) (old error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old, r.mu.obstacle = r.mu.obstacle, err
	return old
}

// LastLeader is whom a removed node tells that its sessions end, though raft has lost sight of it. "" = it was not removed.
func (r *Registrar) LastLeader() raft.ServerID {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.last
}

func (r *Registrar) setLastLeader(id raft.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.last = id
}

// learn replaces the members that the cell leader named.
func (r *Registrar) learn(list []raft.Server) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.members = list
}

// Leave says that this node is about to ask for its own removal, which is then no news.
func (r *Registrar) Leave() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.parts = true
}

func (r *Registrar) parts() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.parts
}

func (r *Registrar) named() []raft.Server {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.members
}
