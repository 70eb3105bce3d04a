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

	"github.com/chubbygo/chubby/internal/register"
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
)

// valueMost bounds what is read of a register.
const valueMost = 4 << 10

var (
	// ErrNoRegister means that a cell has a witness, and this node was opened without Options.Witness.
	ErrNoRegister = errors.New("the cell has a witness, and this node does not know its register; start it with the Witness of the other node")
	// ErrOther means that what the register has is of another witness, of another cell, or nothing.
	ErrOther = errors.New("the register has another value than the cell's witness")
	// ErrTaken means that the register was used for something else before this cell came.
	ErrTaken = errors.New("the register is another cell's, or has something else in it; give each cell one of its own, or delete the value if that cell is gone")
	// ErrSetBack means that the register has an older value than it had.
	ErrSetBack = errors.New("the register was set back to an older value; two nodes could lead the cell by it, so it is not used any more")
)

// note is what stands in the register.
type note struct {
	Cell    string          // its id
	Witness raft.ServerID   // by which raft knows it
	Term    uint64          // of what follows
	Holders []raft.ServerID // sorted
	Since   time.Time       // when these became the holders, for people
	Writes  uint64          // so far, so that no two values are equal
	Free    bool            // the cell is given up, and another one may take the register
}

// name writes who the holders are from now on.
func (n *note) name(term uint64, holders []raft.ServerID) {
	if n.Term = term; !slices.Equal(n.Holders, holders) {
		n.Holders, n.Since = holders, time.Now()
	}
}

func (n *note) seenBy(self raft.ServerID) Seen {
	holder := slices.Contains(n.Holders, self)
	return Seen{Term: n.Term, Holder: holder, Only: holder && len(n.Holders) == 1}
}

// Voter is the witness as one node knows it. It is safe for concurrent use.
type Voter struct {
	register timeoutRegister
	turn     chan struct{} // cap 1: held by who asks the register

	// With turn held.
	id     raft.ServerID // the witness of which writes is
	writes uint64        // the newest value that was seen
	broken bool          // it was set back
	proved bool          // the register has shown that it compares before it replaces
	doubt  bool          // a write has no answer, and may be done until another one is

	mu struct {
		sync.Mutex
		grant   Grant
		newer   uint64        // the register's term, when it was in the way
		both    uint64        // the term for which the register is known to name both nodes
		changed chan struct{} // closed when something of this has changed; nil = nobody waits
		view    View
	}
}

// View is what a node knows of the register.
type View struct {
	Holders []raft.ServerID // who has everything that the witness has acknowledged, by the last answer
	Since   time.Time       // since when, by the clock of the node that wrote it
	Answer  time.Time       // when the register answered last; zero = never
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

// New makes one; a nil register gives nil.
func New(r register.Register) *Voter {
	if r == nil {
		return nil
	}
	return &Voter{register: withTimeout(r), turn: make(chan struct{}, 1)}
}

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

// Both reports whether the register names both nodes for a term.
func (v *Voter) Both(term uint64) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.mu.both == term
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

// ask has f ask the register when its turn comes.
func (v *Voter) ask(ctx context.Context, f func(context.Context) error) error {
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
	bounded, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	err := f(bounded)
	if ctx.Err() == nil { // else it is this node that gave up
		v.mu.Lock()
		defer v.mu.Unlock()
		if err == nil {
			v.mu.view.Failing = time.Time{}
		} else if v.mu.view.Err == nil {
			v.mu.view.Failing = time.Now()
		}
		v.mu.view.Err = err
		v.change()
	}
	return err
}

// Claim asks for the witness's vote in a term or, for who leads it, for its acknowledgements. newer is the register's term if that is
// what is in the way. After an error nothing is known, and it is to be asked again.
func (v *Voter) Claim(ctx context.Context, id, self raft.ServerID, term uint64, leads bool) (ok bool, newer uint64, err error) {
	err = v.ask(ctx, func(ctx context.Context) error {
		if ok = v.Alone(id, term); ok {
			return nil
		}
		n, version, err := v.load(ctx, id)
		if err != nil {
			return err
		}
		seen := n.seenBy(self)
		if leads && !seen.Follows(term) || !leads && !seen.Votes(term) {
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
	err = v.ask(ctx, func(ctx context.Context) error {
		n, version, err := v.load(ctx, id)
		if err != nil {
			return err
		}
		if !n.seenBy("").Follows(term) {
			newer = v.behind(n.Term)
			return nil
		}
		if !v.share(id, term, p) {
			return nil
		}
		if v.doubt || !slices.Equal(n.Holders, holders) {
			n.name(term, holders)
			if err := v.swap(ctx, version, n); err != nil {
				return err
			}
		}
		v.mu.Lock()
		defer v.mu.Unlock()
		v.mu.both = term
		return nil
	})
	return newer, err
}

// Look asks the register whether it is there and has what it had.
func (v *Voter) Look(ctx context.Context, id raft.ServerID) error {
	return v.ask(ctx, func(ctx context.Context) error {
		_, _, err := v.load(ctx, id)
		return err
	})
}

// Found makes a new witness of the register, for a leader when both nodes have everything. raft does not know it yet.
func (v *Voter) Found(ctx context.Context, cell string, term uint64, holders []raft.ServerID) (id raft.ServerID, err error) {
	err = v.ask(ctx, func(ctx context.Context) error {
		v.forget()
		b, version, err := v.register.Load(ctx)
		if err != nil {
			return err
		}
		var n note
		if len(b) > 0 && (len(b) > valueMost || json.Unmarshal(b, &n) != nil || n.Cell != cell && !n.Free) {
			return ErrTaken
		}
		if !v.proved {
			if version, err = v.prove(ctx, version, &n); err != nil {
				return err
			}
		}
		n = note{Cell: cell, Witness: raft.ServerID(prefix + rand.Text()), Term: term, Holders: holders, Since: time.Now(), Writes: n.Writes}
		if err := v.swap(ctx, version, n); err != nil {
			return err
		}
		id = n.Witness
		return nil
	})
	return id, err
}

// prove finds out whether the register compares before it replaces, and leaves it with a value of no witness. n becomes that value.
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

func (v *Voter) load(ctx context.Context, id raft.ServerID) (n note, version string, err error) {
	b, version, err := v.register.Load(ctx)
	if err != nil {
		return n, "", err
	}
	if len(b) > valueMost || json.Unmarshal(b, &n) != nil || n.Witness != id {
		return n, "", ErrOther // nobody has this witness's vote any more: who is alone stays so
	}
	if v.id == id && (v.broken || n.Writes < v.writes) {
		v.wasSetBack()
		v.forget()
		return n, "", ErrSetBack
	}
	v.saw(n)
	return n, version, nil
}

// wasSetBack is called with turn held.
func (v *Voter) wasSetBack() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.broken {
		v.broken, v.mu.view.SetBack = true, time.Now()
	}
}

func (v *Voter) swap(ctx context.Context, version string, n note) error {
	n.Writes++
	b, err := json.Marshal(n)
	if err != nil {
		return err
	}
	err = v.register.Swap(ctx, version, b)
	if v.doubt = err != nil; err == nil {
		v.saw(n)
	}
	return err
}

// saw notes what the register has. Called with turn held.
func (v *Voter) saw(n note) {
	v.id, v.writes, v.broken = n.Witness, n.Writes, false
	v.mu.Lock()
	defer v.mu.Unlock()
	view := &v.mu.view
	view.Holders, view.Since, view.Answer = n.Holders, n.Since, time.Now()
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
