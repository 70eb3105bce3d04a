package member

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/clock"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/pace"
	"github.com/chubbygo/chubby/internal/node/audit"
	"github.com/chubbygo/chubby/internal/node/leadership"
	"github.com/chubbygo/chubby/internal/protocol/readlease"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/watch"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/transport"
)

// Node is one member of a cell. It brings commands into the log and serves linearizable reads, as the cell leader or through it.
// chubby.Node wires it; see there.
type Node struct {
	*life.Group
	opts      Config
	log       *slog.Logger
	clock     clock.Clock
	server    raft.ServerID // ID + "." + incarnation
	level     uint32        // feature level
	store     *storage.Store
	transport *transport.Transport
	readLease *readlease.Voter

	// What is applied here. All of it but marks is there once the cell is founded.
	root    atomic.Pointer[state.State]
	watches *watch.Hub
	marks   audit.Marks

	raft        atomic.Pointer[raft.Raft] // nil until the cell is founded
	proposer    *proposer
	indexReader *indexReader
	local       *localCache // nil = none
	compactor   *compactor
	detector    *detector
	space       *diskSpace
	reload      sync.Mutex                      // raft's reloadable configuration
	term        atomic.Pointer[leadership.Term] // while this node leads the cell
	termNode    *leadership.Node                // what its terms work with; set before the first of them
	freshness   freshness
	ids         sessionIDs
	slotKnown   atomic.Uint64 // slot + 1; 0 = not asked yet
	leaving     leaving
	crashes     *crashes
	pair        pairReadiness

	leaderNews chan struct{} // cap 1: raft's state or leader may have changed
	notify     chan bool     // raft.Config.NotifyCh
	running    chan struct{} // closed when raft runs
	raftEnded  chan struct{} // closed when raft has ended, or never ran and will not

	mu struct {
		sync.Mutex
		changed chan struct{} // closed and replaced when root changes; nil = nobody waits
	}
}

// Config is what a Node needs. Fields that chubby.Options has too are explained there.
type Config struct {
	leadership.Settings

	ID          string
	Trial       func() time.Duration // what is left of this node's trial; see package join
	MaxLogBytes int64
	CacheBytes  int64
	Free        func() (int64, error) // bytes on the disk; nil: nothing to watch

	Life       *life.Group
	Clock      clock.Clock
	Logger     *slog.Logger
	RaftLogger hclog.Logger
	Listener   Listener

	Witness *witness.Voter // nil = this node has none

	// Missing tells what may keep this node from having a cell leader, nil if nothing is known.
	Missing func() error
	// LastLeader gives the leader that said that this node was removed, "" if none did.
	LastLeader func() raft.ServerID
	// Sessions reports whether this node's own client has sessions.
	Sessions func() bool
	// Happened is told what the state machine did, after the state is readable and before the results are given.
	Happened func(events []state.Event)
	// Jumped is told of a state that came without its events.
	Jumped func(root *state.State)
}

// New makes a member that has no cell yet. Connect comes before anything else.
func New(c Config) *Node {
	n := &Node{
		Group: c.Life, opts: c, log: c.Logger, clock: c.Clock, level: c.Level, readLease: readlease.New(c.Clock),
		leaderNews: make(chan struct{}, 1), notify: make(chan bool, 1), running: make(chan struct{}), raftEnded: make(chan struct{}),
	}
	var origin [8]byte
	rand.Read(origin[:])
	n.freshness.current.Store(newPeriod())
	n.proposer = newProposer(n, binary.LittleEndian.Uint64(origin[:]))
	n.indexReader = newIndexReader(n)
	if c.CacheBytes > 0 {
		n.local = newLocalCache(n, c.CacheBytes)
	}
	n.compactor = newCompactor(n)
	n.detector = newDetector(n)
	n.crashes = newCrashes()
	return n
}

// Connect tells the member who it is, and gives it its disk and its way to the others, whom it answers from then on.
func (n *Node) Connect(server raft.ServerID, s *storage.Store, t *transport.Transport) {
	n.server, n.store, n.transport = server, s, t
	n.space = newDiskSpace(n) // it looks at the disk, where there is something by now
	n.Go(n.space.run)         // also while the node waits for its cell
	t.Handle(wire.KindConfirm, func(_ context.Context, _ transport.PeerInfo, question []byte) ([]byte, error) {
		return leadership.AnswerConfirm(n.raft.Load(), n.space.left(), question)
	})
	t.Handle(wire.KindReadLease, func(_ context.Context, _ transport.PeerInfo, question []byte) ([]byte, error) {
		return leadership.AnswerReadLease(n.raft.Load(), n.readLease, n.space.left(), question)
	})
	t.Handle(wire.KindReadIndex, n.answerReadIndex)
	t.Handle(wire.KindRecent, n.answerRecent)
	for k, local := range wire.LocalKinds {
		t.Handle(local, n.answerLocal(k))
	}
	t.Handle(wire.KindCached, n.answerCached)
	t.Handle(wire.KindForward, n.answerForward)
	t.Handle(wire.KindKeepAlive, n.answerKeepAlive)
	t.Handle(wire.KindCrash, n.answerCrash)
	t.Handle(wire.KindMarks, n.answerMarks)
	t.Handle(wire.KindFarewell, n.answerFarewell)
	n.connectWitness()
	t.Handle(wire.KindMember, n.answerMember(wire.KindMember))
	t.Handle(wire.KindManaged, n.answerMember(wire.KindManaged))
	t.Handle(wire.KindAsk, n.answerAsk)
	t.Handle(wire.KindSetBack, n.answerSetBack)
}

// ReadLease is this node's. The transport keeps votes back by it.
func (n *Node) ReadLease() *readlease.Voter { return n.readLease }

// Gone is told of a server whose control stream to this node broke. It never blocks.
func (n *Node) Gone(id raft.ServerID) { n.detector.gone(id) }

// Begin gives the member the state that it starts with.
func (n *Node) Begin(first *state.State) {
	n.watches = watch.NewHub(first.Revision(), watch.HistoryBytes)
	n.root.Store(first)
}

// Run runs raft on a store that belongs to a cell. It is called once, after Begin.
func (n *Node) Run(fsm raft.FSM) error {
	var r *raft.Raft
	var err error
	var changed atomic.Bool
	if n.store.Term() > 0 {
		n.readLease.Promise(readlease.Time(readlease.Max), 0, 0) // again what it may have promised before it was started
	}
	if storeErr := n.store.Run(func() {
		log := raftLog{
			LogStore:    n.store.Logs(),
			covered:     n.store.Covered,
			owed:        n.owed,
			changed:     &changed,
			executed:    n.executed,
			overwritten: n.Overwritten,
		}
		r, err = raft.NewRaft(n.raftConfig(), fsm, log, n.store.Stable(), n.store.Snapshots(), n.transport)
	}); storeErr != nil {
		err = storeErr
	}
	if r != nil {
		n.raft.Store(r) // from here on EndRaft ends it
	}
	if fault := n.Err(); fault != nil {
		return fault // raft does not say why a snapshot could not be restored
	}
	if err != nil {
		return err
	}
	n.termNode = n.newTermNode(r)
	if len(n.Servers().Servers) == 1 && !changed.Load() && !n.snapshotHasChange() {
		n.readLease.Release(0, 0) // there was never anybody else, who might read under its last term
	}
	// A follower hears of a leader by observation; this node's own terms come by NotifyCh, on which raft blocks.
	observations := make(chan raft.Observation, 1)
	r.RegisterObserver(raft.NewObserver(observations, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			return true
		}
		return false
	}))
	n.transport.Attach(r)
	n.transport.SetPeers(n.Servers().Servers)
	close(n.running)
	n.Go(func() {
		for {
			select {
			case <-n.notify:
			case <-observations:
			case <-n.Life().Done():
				return
			}
			n.LookForLeader()
		}
	})
	n.Go(n.track)
	n.Go(n.indexReader.run)
	n.Go(n.refresh)
	n.Go(n.compactor.run)
	n.Go(n.detector.run)
	n.Go(n.sendHeartbeats)
	if n.opts.Witness != nil {
		n.Go(n.watchWitness)
	}
	n.Go(func() { n.watches.Run(n.Life()) })
	for range proposers {
		n.GoRaft(n.proposer.run)
	}
	return nil
}

// snapshotHasChange reports whether the newest snapshot knows of a change of members.
func (n *Node) snapshotHasChange() bool {
	list, err := n.store.Snapshots().List()
	return err != nil || len(list) > 0 && list[0].ConfigurationIndex > 1
}

func (n *Node) newTermNode(r *raft.Raft) *leadership.Node {
	return &leadership.Node{
		Group:       n.Group,
		Settings:    n.opts.Settings,
		Server:      n.server,
		CallTimeout: n.CallTimeout(),
		Clock:       n.clock,
		Logger:      n.log,

		Raft:      r,
		Peers:     n.transport,
		Log:       n.proposer,
		Marks:     &n.marks,
		ReadLease: n.readLease,

		AwaitFuture: n.awaitFuture,
		Root:        n.root.Load,
		At:          n.at,
		Led:         n.confirmedAsLeader,
		Room:        n.space.left,
		Refused:     func() { n.space.refused.Store(true) },
		Stalled:     n.stalled,
		Leaves:      n.leaves,
		Trial:       n.opts.Trial,
		FindHeir:    n.findHeir,
		Witness:     n.opts.Witness,
	}
}

// LookForLeader has the member look who leads the cell.
func (n *Node) LookForLeader() {
	life.Wake(n.leaderNews)
}

// StopProposals makes the node take no more commands. What is in flight is still answered.
func (n *Node) StopProposals() { n.proposer.close() }

// EndRaft shuts raft down. It calls meanwhile, which must end whatever raft may be waiting for.
func (n *Node) EndRaft(meanwhile func()) {
	var shut raft.Future
	if r := n.raft.Load(); r != nil {
		shut = r.Shutdown()
	}
	meanwhile()
	if shut != nil {
		if err := shut.Error(); err != nil {
			n.log.Warn("shutting raft down", "err", err)
		}
	}
	close(n.raftEnded)
}

// Raft is nil until the cell is founded.
func (n *Node) Raft() *raft.Raft { return n.raft.Load() }

// Running is closed when raft runs.
func (n *Node) Running() <-chan struct{} { return n.running }

// Root is the state that is applied here.
func (n *Node) Root() *state.State { return n.root.Load() }

// Calls counts the calls that are on their way through this node.
func (n *Node) Calls() *pace.Calls { return &n.proposer.calls }

// Leader names who leads the cell as far as this node knows, "" if nobody does. changed is closed when that may be another.
func (n *Node) Leader() (id raft.ServerID, changed <-chan struct{}) {
	r := n.proposer.route()
	if r.term != nil {
		return n.server, r.changed
	}
	return r.server, r.changed
}

// Serve does what a call about members asks for, if this node leads the cell. It reports false if not.
func (n *Node) Serve(ctx context.Context, q *wire.MemberCall) (a *wire.MemberAnswer, leads bool, err error) {
	term := n.proposer.route().term
	if term == nil {
		return nil, false, nil
	}
	a, err = term.Serve(ctx, q)
	return a, true, err
}

// LeaderContact says whether this node is in contact with the cell leader, as far as it knows, and has come so far that it can answer its
// clients. One that is behind, because its disk is slow or it was away for long, cannot, and they have others to ask.
func (n *Node) LeaderContact() wire.Contact {
	leader, _ := n.Leader()
	age, err := n.Age()
	current := err == nil && age <= max(wire.AnswerTime, 4*n.opts.HeartbeatTimeout)
	return wire.Contact{InContact: leader != "" && (current || leader == n.server), Leader: string(leader)}
}

// Rename gives the member another server id: the node has another incarnation. Only before Run.
func (n *Node) Rename(server raft.ServerID) { n.server = server }
