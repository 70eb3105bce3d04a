package witness

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/register"
)

// prefix begins the server id of a witness. Those of nodes have a dot in them, and it has none.
const prefix = "witness/"

// Is reports whether a server is a witness.
func Is(id raft.ServerID) bool {
	return strings.HasPrefix(string(id), prefix) && !strings.Contains(string(id), ".")
}

// Address stands where raft's configuration has that of a node. Nobody can dial it.
const Address raft.ServerAddress = "witness"

const (
	callTime = 10 * time.Second // for one call of the register
	turnTime = time.Second      // to wait for the turn: who does not get it asks again, and finds what was answered meanwhile

	// writeEvery is how often a node writes although nothing has changed. That proves that it may
	// write, and records a newer committed entry.
	writeEvery = 10 * time.Minute
	// downAfter is how long a register must fail before it counts as down.
	downAfter = time.Second
)

var (
	// ErrNoRegister means that a cell has a witness, and this node was opened without Options.Witness.
	ErrNoRegister = errors.New("the cell has a witness, and this node does not know its register; start it with the Witness of the other node")
	// ErrOther means that what the register has is of another witness, of another cell, or nothing.
	ErrOther = errors.New("the register has another value than the cell's witness")
	// ErrTaken means that the register was used for something else before this cell came.
	ErrTaken = errors.New("the register is another cell's, or has something else in it; give each cell one of its own, or delete the value if that cell is gone")
	// ErrSetBack means that the register has an older value than it had.
	ErrSetBack = errors.New("the register was set back to an older value; two nodes could lead the cell by it, so it is not used any more")
	// ErrOldDisk means that the register knows of entries or terms that this node had and has lost.
	ErrOldDisk = errors.New("the disk of this node is an older copy, which lacks what the register has seen; start the other node")
)

// Voter is the witness as one node knows it. It is safe for concurrent use.
type Voter struct {
	register timeoutRegister
	turn     chan struct{} // cap 1: held by who asks the register
	writer   string        // names this process in what it writes
	local    func() Local

	// With turn held.
	id     raft.ServerID // the witness of which writes is
	writes uint64        // the newest value that was seen
	broken bool          // it was set back
	proved bool          // the register has shown that it compares before it replaces
	doubt  bool          // a write has no answer, and may be done until another one is

	loadTime, swapTime patience
	backoffs           [purposes]backoff
	throttled          backoff // by the store's own word, for all purposes

	mu struct {
		sync.Mutex
		grant   Grant
		newer   uint64        // the register's term, when it was in the way
		both    uint64        // the term for which the register is known to name both nodes
		changed chan struct{} // closed when something of this has changed; nil = nobody waits
		view    View
	}
}

// Local is what a node knows of its cell when it writes the register.
type Local struct {
	Applied  Position // the last entry that it has applied
	Diskless Lineage  // zero if the members have disks
}

// View is what a node knows of the register.
type View struct {
	Witness raft.ServerID   // that the last answer named
	Holders []raft.ServerID // who has everything that the witness has acknowledged, by the last answer
	Since   time.Time       // since when, by the clock of the node that wrote it
	Answer  time.Time       // when the register answered last; zero = never
	Wrote   time.Time       // when it took a write of this process last; zero = never
	Err     error           // why it has not answered since, or cannot be used
	Failing time.Time       // since when there is such an error
	SetBack time.Time       // when it was noticed last that the register has an older value than it had
}

// Alone gives the node that alone has everything, "" if both do or nobody knows.
func (v View) Alone() raft.ServerID {
	if len(v.Holders) == 1 {
		return v.Holders[0]
	}
	return ""
}

// Down reports whether the register has failed for so long that waiting for it is of no use.
func (v View) Down() bool { return v.Err != nil && time.Since(v.Failing) >= downAfter }

// Serves reports whether the witness id would let the node self go on alone: the register names the
// node as a holder, answers it, and has taken a write from it.
func (v View) Serves(id, self raft.ServerID) bool {
	return v.Witness == id && v.Err == nil && !v.Wrote.IsZero() && slices.Contains(v.Holders, self)
}

// New makes one; a nil register gives nil.
func New(r register.Register) *Voter {
	if r == nil {
		return nil
	}
	return &Voter{
		register: withTimeout(r),
		turn:     make(chan struct{}, 1),
		writer:   rand.Text(),
		local:    func() Local { return Local{} },
	}
}

// Connect gives the Voter its node. It is called before the register is asked. local must not block.
func (v *Voter) Connect(local func() Local) { v.local = local }

// View gives what is known of the register.
func (v *Voter) View() View {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.view
}

// Lost reports whether the register has something else than this witness, so that the cell needs a new one.
func (v *Voter) Lost() bool {
	err := v.View().Err
	return errors.Is(err, ErrOther) || errors.Is(err, ErrSetBack)
}

// Alone reports whether this node goes on alone in a term: nobody else leads, or can, before it says that the other is back.
func (v *Voter) Alone(id raft.ServerID, term uint64) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.grant.In(id, term)
}

// Both reports whether the register is known to name these two nodes, to the leader of a term.
func (v *Voter) Both(id raft.ServerID, term uint64, holders []raft.ServerID) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.both == term && v.mu.view.Witness == id && slices.Equal(v.mu.view.Holders, holders)
}

// Newer gives the term of the register if that is why this node, which leads term, cannot go on alone, and else 0. Only a new election
// helps then.
func (v *Voter) Newer(term uint64) uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mu.newer > term {
		return v.mu.newer
	}
	return 0
}

// Changed is closed when what this node knows of the register changes.
func (v *Voter) Changed() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.next()
}

// next is called with mu held.
func (v *Voter) next() <-chan struct{} {
	if v.mu.changed == nil {
		v.mu.changed = make(chan struct{})
	}
	return v.mu.changed
}

// Acknowledge reports whether the witness acknowledges everything up to index to this node, which leads the term. match is what the
// other node has. If not, changed is closed when the answer may be another one for a reason that is not match.
func (v *Voter) Acknowledge(id raft.ServerID, term, index, match uint64) (ok bool, changed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mu.grant.Acknowledges(id, term, index, match) {
		return true, nil
	}
	return false, v.next()
}

// Freeze has the witness acknowledge nothing more to this node alone, so that the other one gets to have all that it did, or lets it go on.
func (v *Voter) Freeze(on bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.grant.Frozen = on
	v.change()
}

// Admit lets a frozen witness acknowledge the entries up to index. The other node must get them too.
func (v *Voter) Admit(index uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.grant.Acked = max(v.mu.grant.Acked, index)
	v.change()
}

// Shared reports whether the other node has all that the witness has acknowledged to this one, which leads term.
func (v *Voter) Shared(id raft.ServerID, term uint64, p Progress) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.grant.Shared(id, term, p)
}

// change is called with mu held.
func (v *Voter) change() {
	if v.mu.changed != nil {
		close(v.mu.changed)
		v.mu.changed = nil
	}
}

var errBusy = errors.New("the register is being asked")

// ask has f ask the register when its turn comes. During a pause after failures it asks nothing, and
// returns the last error.
func (v *Voter) ask(ctx context.Context, why purpose, f func(context.Context) error) error {
	patience := time.NewTimer(turnTime)
	defer patience.Stop()
	select {
	case v.turn <- struct{}{}:
	case <-patience.C:
		return errBusy
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-v.turn }()
	for _, b := range []*backoff{&v.throttled, &v.backoffs[why]} {
		if time.Now().Before(b.next) {
			return b.err
		}
	}
	bounded, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	err := f(bounded)
	if ctx.Err() == nil { // else it is this node that gave up
		v.noteOutcome(why, err)
	}
	return err
}

// noteOutcome records how an attempt has ended. It is called with turn held.
func (v *Voter) noteOutcome(why purpose, err error) {
	now := time.Now()
	if err == nil {
		v.backoffs[why] = backoff{}
	} else {
		v.backoffs[why].fail(err, pauseMax[why])
		v.throttled = backoff{next: now.Add(retryAfter(err)), err: err}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	view := &v.mu.view
	if err == nil {
		view.Answer, view.Failing = now, time.Time{}
	} else if view.Err == nil {
		view.Failing = now
	}
	view.Err = err
	v.change()
}

// Vote asks for the witness's vote in a term, for a candidate whose log ends at last. newer is the
// register's term if the vote is refused. After an error nothing is known, and the caller asks again.
func (v *Voter) Vote(ctx context.Context, id, self raft.ServerID, term uint64, last Position) (ok bool, newer uint64, err error) {
	return v.goAlone(ctx, id, self, term, func(n *note) (bool, error) {
		// The node must not learn the register's term: it would ask for the next one.
		if n.outdates(self, term, last) {
			return false, ErrOldDisk
		}
		return n.seenBy(self, last).Votes(term), nil
	})
}

// Claim asks for the witness's acknowledgements, for the leader of a term. Its results are those of Vote.
func (v *Voter) Claim(ctx context.Context, id, self raft.ServerID, term uint64) (ok bool, newer uint64, err error) {
	v.mu.Lock()
	v.mu.both = 0 // from now on the other node must not be told that it is a holder
	v.mu.Unlock()
	return v.goAlone(ctx, id, self, term, func(n *note) (bool, error) {
		return Seen{Term: n.Term}.Follows(term), nil
	})
}

// goAlone writes that this node goes on alone in a term, if the register's value allows it.
func (v *Voter) goAlone(ctx context.Context, id, self raft.ServerID, term uint64, allows func(*note) (bool, error)) (ok bool, newer uint64, err error) {
	if v.Alone(id, term) {
		return true, 0, nil
	}
	err = v.ask(ctx, toGoOn, func(ctx context.Context) error {
		ok = v.Alone(id, term) // an attempt that had its turn meanwhile may have succeeded
		if ok {
			return nil
		}
		n, version, err := v.load(ctx, id, 0)
		if err != nil {
			return err
		}
		allowed, err := allows(&n)
		if err != nil {
			return err
		}
		if !allowed {
			newer = v.behind(n.Term)
			return nil
		}
		v.forget()
		n.name(term, []raft.ServerID{self})
		if err := v.swap(ctx, version, n); err != nil {
			return err
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		v.mu.grant.Begin(id, term)
		v.change()
		ok = true
		return nil
	})
	return ok, newer, err
}

// behind notes that the register's term is in the way.
func (v *Voter) behind(newer uint64) uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.newer = newer
	v.change()
	return newer
}

// forget ends what the register has said, before it is written to.
func (v *Voter) forget() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.grant.Alone, v.mu.both = false, 0
	v.change()
}

// share is forget, but only if the other node has all that the witness has acknowledged: both at once, so that nothing is acknowledged
// between them.
func (v *Voter) share(id raft.ServerID, term uint64, p Progress) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.mu.grant.Shared(id, term, p) {
		return false
	}
	v.mu.grant.Alone, v.mu.both = false, 0
	v.change()
	return true
}

// Release notes that both holders have what the witness has acknowledged, unless the register says so already, or the other one has not:
// p is how far it is. Before anything is written this node stops being alone, whatever becomes of the write. newer is as in Claim: somebody
// had the witness's vote for a term that has not come, and only a new term can release that.
func (v *Voter) Release(ctx context.Context, id raft.ServerID, term uint64, holders []raft.ServerID, p Progress) (newer uint64, err error) {
	err = v.ask(ctx, toCheck, func(ctx context.Context) error {
		n, version, err := v.load(ctx, id, term)
		if err != nil {
			return err
		}
		if !(Seen{Term: n.Term}).Follows(term) {
			newer = v.behind(n.Term)
			return nil
		}
		if !v.share(id, term, p) {
			return nil
		}
		if v.doubt || !slices.Equal(n.Holders, holders) {
			n.name(term, holders)
			n.Acked = Position{Term: term, Index: p.Own}
			err = v.swap(ctx, version, n)
		} else if v.writeDue(&n) || n.Acked == (Position{}) {
			n.Acked = Position{Term: term, Index: p.Own}
			err = v.rewrite(ctx, version, n)
		}
		if err != nil {
			return err
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		v.mu.both = term
		return nil
	})
	return newer, err
}

// Look asks the register whether it is there and has what it had. leads is the term that this node
// leads, or 0. If the node is a holder, it also finds out now and then whether it may write.
func (v *Voter) Look(ctx context.Context, id, self raft.ServerID, leads uint64) error {
	return v.ask(ctx, toCheck, func(ctx context.Context) error {
		n, version, err := v.load(ctx, id, leads)
		if err != nil {
			return err
		}
		// The value of a node that is alone names the process that wrote it, so nobody else writes it.
		mayWrite := len(n.Holders) > 1 && slices.Contains(n.Holders, self) || v.Alone(id, leads)
		if mayWrite && (v.doubt || v.writeDue(&n)) {
			return v.rewrite(ctx, version, n)
		}
		return nil
	})
}

// writeDue reports whether a value that is right should be written again: this process has not
// written for long, or a later term has committed an entry.
func (v *Voter) writeDue(n *note) bool {
	return time.Since(v.View().Wrote) >= writeEvery || n.Committed.Term < v.local().Applied.Term
}

// rewrite writes a value with the same term and holders. Both nodes do this, and it is no failure
// of the register if the other one was first.
func (v *Voter) rewrite(ctx context.Context, version string, n note) error {
	doubt := v.doubt
	err := v.swap(ctx, version, n)
	if err == nil || retryAfter(err) > 0 {
		return err
	}
	_, now, unread := v.read(ctx)
	if unread != nil || now == version {
		return err
	}
	v.doubt = doubt // the version has changed, so this write cannot be done later
	return nil
}

// Found makes a new witness of the register, for the leader of a term. Both holders have its log up to
// the entry shared, which is of this term. raft does not know the witness yet.
func (v *Voter) Found(ctx context.Context, cell string, term, shared uint64, holders []raft.ServerID) (id raft.ServerID, err error) {
	err = v.ask(ctx, toFound, func(ctx context.Context) error {
		v.forget()
		b, version, err := v.read(ctx)
		if err != nil {
			return err
		}
		n, ok := parseNote(b)
		ours := n.Cell == cell || v.local().Diskless.succeeds(n.Diskless)
		if len(b) > 0 && (!ok || !ours && !n.Free) {
			return ErrTaken
		}
		if !v.proved {
			if version, err = v.prove(ctx, version, &n); err != nil {
				return err
			}
		}
		n = note{
			Cell:    cell,
			Witness: raft.ServerID(prefix + rand.Text()),
			Term:    term,
			Holders: holders,
			Since:   time.Now(),
			Writes:  n.Writes,
			Acked:   Position{Term: term, Index: shared},
		}
		if err := v.swap(ctx, version, n); err != nil {
			return err
		}
		id = n.Witness
		return nil
	})
	return id, err
}

// prove finds out whether the register compares before it replaces, and leaves it with a value of no witness. n becomes that value.
// Its requests may take all of callTime: a write that is given up would pass for a refused one.
func (v *Voter) prove(ctx context.Context, version string, n *note) (now string, err error) {
	next := note{Cell: n.Cell, Free: true, Writes: n.Writes}
	if err := register.Prove(ctx, v.register, version, func() []byte {
		next.Writes++
		b, _ := json.Marshal(next) // numbers and strings
		return b
	}); err != nil {
		return "", err
	}
	_, now, err = v.register.Load(ctx)
	v.proved, *n = err == nil, next
	return now, err
}

// read returns the register's value as it is. It is called with turn held.
func (v *Voter) read(ctx context.Context) (value []byte, version string, err error) {
	err = v.loadTime.limit(ctx, func(ctx context.Context) (err error) {
		value, version, err = v.register.Load(ctx)
		return err
	})
	return value, version, err
}

// load returns the register's value if it is that of the witness id, and may be trusted. leads is the
// term that this node leads, or 0. It is called with turn held.
func (v *Voter) load(ctx context.Context, id raft.ServerID, leads uint64) (n note, version string, err error) {
	b, version, err := v.read(ctx)
	if err != nil {
		return n, "", err
	}
	n, _ = parseNote(b)
	// A value without holders gives no vote to anybody, so a node that is alone stays alone.
	overruled := len(n.Holders) > 0 && n.Writer != v.writer && v.endAlone(id, leads)
	if n.Witness != id {
		return n, "", ErrOther
	}
	// Nobody else writes for a term that this node leads, or for an earlier one.
	if v.id == id && (v.broken || n.Writes < v.writes) || overruled && n.Term <= leads {
		v.wasSetBack()
		v.forget()
		return n, "", ErrSetBack
	}
	v.saw(n)
	return n, version, nil
}

// endAlone ends the grant of this node, because another process has written the register. It reports
// whether the node was alone in term.
func (v *Voter) endAlone(id raft.ServerID, term uint64) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	alone := v.mu.grant.In(id, term)
	v.mu.grant.Alone = false
	v.change()
	return alone
}

// wasSetBack is called with turn held.
func (v *Voter) wasSetBack() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.broken {
		v.broken, v.mu.view.SetBack = true, time.Now()
	}
}

// swap writes n, with what this node knows of its cell. It is called with turn held.
func (v *Voter) swap(ctx context.Context, version string, n note) error {
	local := v.local()
	n.Writes++
	n.Writer, n.Diskless = v.writer, local.Diskless
	if n.Committed.Before(local.Applied) {
		n.Committed = local.Applied
	}
	b, err := json.Marshal(n)
	if err != nil {
		return err
	}
	err = v.swapTime.limit(ctx, func(ctx context.Context) error { return v.register.Swap(ctx, version, b) })
	v.doubt = err != nil
	if err != nil {
		return err
	}
	v.saw(n)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.mu.view.Wrote = time.Now()
	return nil
}

// saw notes what the register has. Called with turn held.
func (v *Voter) saw(n note) {
	v.id, v.writes, v.broken = n.Witness, n.Writes, false
	v.mu.Lock()
	defer v.mu.Unlock()
	view := &v.mu.view
	view.Witness, view.Holders, view.Since = n.Witness, n.Holders, n.Since
}

// In gives the witness of a configuration, "" if there is none, and the voters beside it and a node.
func In(c raft.Configuration, self raft.ServerID) (id raft.ServerID, others []raft.ServerID) {
	for _, s := range c.Servers {
		switch {
		case Is(s.ID):
			id = s.ID
		case s.Suffrage == raft.Voter && s.ID != self:
			others = append(others, s.ID)
		}
	}
	return id, others
}

// Nodes gives a configuration without the witness.
func Nodes(c raft.Configuration) raft.Configuration {
	c.Servers = slices.DeleteFunc(slices.Clone(c.Servers), func(s raft.Server) bool { return Is(s.ID) })
	return c
}

// Pair returns two nodes in the order in which the register names them.
func Pair(a, b raft.ServerID) []raft.ServerID { return []raft.ServerID{min(a, b), max(a, b)} }
