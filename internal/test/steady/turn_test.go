package steady

import (
	"context"
	"iter"
	"time"

	"github.com/chubbygo/chubby"
)

// A turn is what a row gets for one call. It is the client under load, and also the call's context.
//
// The cell has the keys /data/file and /data/number. x.other is a second client, which leads the
// election /held and keeps writing /ping/other. x.node is a member.
type turn struct {
	context.Context
	*chubby.Client
	*play
	path string // new for each call, and no key has it yet
}

// zeros is larger than a value may be.
var zeros = make([]byte, 300<<10)

// errOf drops a call's value.
func errOf[T any](_ T, err error) error { return err }

// must returns v, or ends the row's call with err as its result. Outside of a row's call, an error
// ends the test with a panic.
func must[T any](v T, err error) T {
	if err != nil {
		panic(earlyResult{err})
	}
	return v
}

// earlyResult carries an error from must to callRow.
type earlyResult struct{ error }

// callRow makes the row's call once.
func (x turn) callRow() (err error) {
	defer func() {
		switch value := recover().(type) {
		case nil:
		case earlyResult:
			err = value.error
		default:
			panic(value)
		}
	}()
	return x.row.call(x)
}

// readFirst leaves a loop after its first element.
func readFirst[T any](loop iter.Seq2[T, error]) error {
	for _, err := range loop {
		return err
	}
	return nil
}

// returnAtOnce is a leader's function that has nothing to do.
func returnAtOnce(context.Context, *chubby.Leadership) error { return nil }

// aclFor gives the rights to read and write to one access control list.
func aclFor(list string) chubby.ACLNames {
	return chubby.ACLNames{Read: list, Write: list, ChangeACL: "all"}
}

// shortly returns a context that expires after a few round trips.
func (x turn) shortly() context.Context {
	ctx, cancel := context.WithTimeout(x, x.fewRoundTrips())
	context.AfterFunc(ctx, cancel)
	return ctx
}

// hold takes the results of a call such as Lock, and releases the lock after a moment.
func (x turn) hold(l *chubby.Lock, err error) error {
	if err != nil {
		return err
	}
	time.Sleep(time.Millisecond)
	return l.Unlock(x)
}

func (x turn) createAndDelete(o chubby.CreateOptions) error {
	must(x.Create(x, x.path, nil, o))
	return x.Delete(x, x.path)
}

// evict gives owner a new session with a lock, and ends that session as an operator would.
func (x turn) evict(owner *chubby.Client) error {
	s := must(owner.NewSession(x, chubby.SessionOptions{}))
	defer s.Close(x)
	must(s.Lock(x, x.path, chubby.LockDelay(time.Second)))
	return x.EndSession(x, s.ID())
}
