package cell

import (
	"context"
	"io"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/watch"
)

// Cell is what a Client uses: the Node in its own process, or a dialled Client's connections to members elsewhere.
// All methods are safe for concurrent use.
type Cell interface {
	// Propose brings one encoded command into the log and returns the state machine's answer. Its errors follow the rule of
	// three outcomes: without ErrUncertain in the chain, the command has not been and will not be executed. lost, if not
	// nil, is closed when the session that sends the command is gone.
	Propose(ctx context.Context, raw []byte, urgent bool, lost <-chan struct{}) (command.Result, error)
	// Establish opens a session of which c tells all but id, slot and node.
	Establish(ctx context.Context, c *command.Command) (Established, error)
	// Renew carries one KeepAlive to the cell leader and gives its answer.
	Renew(ctx context.Context, k *wire.KeepAlive) ([]byte, error)
	// Query asks a state that has everything acknowledged, by anybody, before the call.
	Query(ctx context.Context, q wire.Query) (wire.Answer, error)
	// Locks tells how locks stand, with everything that was acknowledged before the call.
	Locks(ctx context.Context, c *wire.LocksCall) (*wire.LocksAnswer, error)
	// Peek asks the memory of the nearest member, which has revision seen at least. The entry of path alone is what FastGet
	// wants, and must cost nothing more.
	Peek(ctx context.Context, q wire.Query, seen uint64) (wire.Answer, time.Duration, error)
	PeekEntry(ctx context.Context, path string, seen uint64) (Glimpse, error)
	Operator

	// Register begins a watch, after whatever was acknowledged before the call, which is up to revision now at least.
	Register(ctx context.Context, key watch.Key, from uint64) (w Watcher, now uint64, err error)

	// TryGo runs f in a goroutine that Close waits for. It reports false, and does not run f, when it is too late for that.
	TryGo(f func()) bool
	Life() context.Context   // ends when the Client's own goroutines must
	Halted() <-chan struct{} // closed when calls must return
	StopCause() error        // what calls return then
	LostCause() error        // what a call returns when its session ended under it
	Explain(err error) error // adds to an error what the call was waiting for: a leader, or a majority
	// ExplainSince is Explain for a call that ctx ended, and that has waited for the cell since began. It adds nothing if there was a
	// majority meanwhile, or if a healthy cell would have needed more time. Who has not asked the cell for anything gives the present.
	ExplainSince(began time.Time, err error) error
	Close() error
}

// Established is a session that was opened.
type Established struct {
	ID       uint64
	Epoch    uint64        // of the cell that it is a session of
	Sent     time.Duration // Clock.Boot: before the first copy of its opening was sent
	Revision uint64
}

// Glimpse is an entry as a member's memory has it.
type Glimpse struct {
	Entry    command.Entry // Stat.Instance 0: there is none
	Revision uint64
	Age      time.Duration
}

// Watcher is a registered watch. It belongs to the goroutine that loops over it, except for Close.
type Watcher interface {
	// Next waits for the events of the next revision that has some for the watch, or for led: another node leads the cell.
	// It returns ErrLagged, the error of ctx, or why the node or client stopped.
	Next(ctx context.Context) (Sight, error)
	// Rejoin goes on from the present, past all that was missed.
	Rejoin(ctx context.Context) error
	Close()
}

// Sight is what a watcher was given at once.
type Sight struct {
	Led    bool
	Done   uint64        // everything up to this revision has been given
	Events []state.Event // of one revision; valid until the next call
}

// Liner is a cell whose leader can be asked directly.
type Liner interface {
	// Line waits for a way to the member that leads the cell.
	Line(ctx context.Context) (Line, error)
}

// Line is a way to the member that leads the cell.
type Line interface {
	// Call asks the member at the other end. An error that is not the context's means that it cannot be asked any more, or
	// does not lead.
	Call(ctx context.Context, k wire.Kind, payload []byte) ([]byte, error)
}

// Operator is what a cell does for those who look after it.
type Operator interface {
	// Manage asks about the members, or has something done to them or to a session. Its errors follow the rule of three outcomes.
	// Asking twice for what q names is the same as asking once.
	Manage(ctx context.Context, q *wire.MemberCall) (*wire.MemberAnswer, error)
	// Backup writes a state that has everything acknowledged before the call.
	Backup(ctx context.Context, w io.Writer) error
	// Probe asks each node that is known for what it knows of itself, whatever the others do.
	Probe(ctx context.Context) []Told
}

// Told is what came from one address.
type Told struct {
	Addr   string
	Status []byte // JSON, of a stranger
	Err    error
}
