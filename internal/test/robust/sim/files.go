package sim

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/lincheck"
	"github.com/chubbygo/chubby/internal/test/robust/oracle"
)

const (
	bankStart = 100
	filePaths = 3
	counters  = 2
)

func account(i int) string { return fmt.Sprint("/bank/", i) }
func counter(i int) string { return fmt.Sprint("/count/", i) }

// prepare creates the files that the callers use.
func (r *run) prepare() {
	ctx, n := context.Background(), r.cell.Leader()
	for i := range oracle.Accounts {
		if _, err := n.Set(ctx, account(i), []byte(fmt.Sprint(bankStart))); err != nil {
			r.fail("%v", err)
		}
	}
	if _, err := n.Set(ctx, hotCounter, []byte("0")); err != nil {
		r.fail("%v", err)
	}
	for i := range counters {
		if _, err := n.Set(ctx, counter(i), []byte("0")); err != nil {
			r.fail("%v", err)
		}
		r.record.counts[counter(i)] = &oracle.Count{Path: counter(i)}
	}
}

// lateNews exceeds the time that a client which only watches needs to notice that its member is
// unreachable.
const lateNews = 30 * time.Second

// finish checks that each observer has seen the last value, and records the final values of the
// counters.
func (r *run) finish() {
	if e, err := r.cell.Leader().Get(context.Background(), hotCounter); err != nil {
		r.fail("%v", err)
	} else {
		last, _ := strconv.ParseInt(string(e.Data), 10, 64)
		late := time.Now().Add(lateNews)
		for i := range r.observed {
			for r.observed[i].Load() < last && time.Now().Before(late) {
				time.Sleep(100 * time.Millisecond)
			}
			if v := r.observed[i].Load(); v < last {
				r.fail("Observe told of %d, and never of %d, which came last", v, last)
			}
		}
	}
	for i := range counters {
		e, err := r.cell.Leader().Get(context.Background(), counter(i))
		if err != nil {
			r.fail("%v", err)
			continue
		}
		c := r.record.counts[counter(i)]
		c.End, _ = strconv.ParseInt(string(e.Data), 10, 64)
	}
}

// outcome classifies the result of a call, and counts it.
func (r *run) outcome(err error) (done, uncertain bool) {
	switch {
	case err == nil:
		r.count("call done")
		return true, false
	case errors.Is(err, chubby.ErrUncertain):
		r.count("outcome unknown")
		return false, true
	case errors.Is(err, chubby.ErrNoSpace):
		r.count("call refused for space")
	}
	return false, false
}

// useFiles makes calls on single files and transactions on several.
func (r *run) useFiles(ctx context.Context, rng *rand.Rand, place int) {
	for i := 0; ctx.Err() == nil; i++ {
		n := r.place(place)
		call, cancel := context.WithTimeout(context.Background(), upTo(rng, 4*time.Second))
		switch rng.IntN(6) {
		case 0:
			r.transfer(call, rng, n)
		case 1:
			r.step(call, rng, n)
		case 2:
			path := fmt.Sprintf("%s/%d", watched, rng.IntN(5))
			start := r.now()
			s, err := n.Set(call, path, []byte(fmt.Sprint(place, ".", i)))
			r.noteWrite(n, start, err)
			if done, _ := r.outcome(err); done {
				r.mu.Lock()
				r.record.written[s.Revision] = path
				r.mu.Unlock()
			}
		default:
			r.file(call, rng, n, fmt.Sprint(place, ".", i))
		}
		cancel()
		pause(ctx, upTo(rng, 600*time.Millisecond))
	}
}

// add appends a call with a known outcome to a history.
func (r *run) add(history *[]porcupine.Operation, call time.Duration, in, out any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls++
	*history = append(*history, operation(r.calls, in, out, int64(call), int64(r.now())))
}

// step adds one to a counter.
func (r *run) step(ctx context.Context, rng *rand.Rand, n *chubby.Client) {
	path, start := counter(rng.IntN(counters)), r.now()
	v, err := n.Add(ctx, path, 1, math.MaxInt64)
	r.noteWrite(n, start, err)
	done, uncertain := r.outcome(err)
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.record.counts[path]
	if done {
		c.Answers = append(c.Answers, v)
	} else if uncertain {
		c.Perhaps++
	}
}

// transfer reads the accounts, and moves one unit between two of them if they have not changed.
func (r *run) transfer(ctx context.Context, rng *rand.Rand, n *chubby.Client) {
	var look []chubby.Op
	for i := range oracle.Accounts {
		look = append(look, chubby.OpGet(account(i)))
	}
	values := func(res chubby.TxnResult) (v [oracle.Accounts]int) {
		for i, e := range res.Entries[len(res.Entries)-oracle.Accounts:] {
			v[i], _ = strconv.Atoi(string(e.Data))
		}
		return v
	}
	start := r.now()
	res, err := n.Txn(ctx, chubby.Txn{Then: look})
	if done, _ := r.outcome(err); !done {
		return
	}
	seen := values(res)
	r.add(&r.record.bank, start, oracle.Transfer{}, oracle.Balance{Values: seen})
	from := rng.IntN(oracle.Accounts)
	t := oracle.Transfer{From: from, To: (from + 1) % oracle.Accounts, Expected: seen}
	text := func(i, more int) []byte { return []byte(fmt.Sprint(seen[i] + more)) }
	start = r.now()
	res, err = n.Txn(ctx, chubby.Txn{
		If: []chubby.Cond{chubby.At(account(t.From), chubby.IfValue(text(t.From, 0))), chubby.At(account(t.To), chubby.IfValue(text(t.To, 0)))},
		Then: append([]chubby.Op{
			chubby.OpSet(account(t.From), text(t.From, -1)), chubby.OpSet(account(t.To), text(t.To, 1)),
		}, look...),
		Else: look,
	})
	r.noteWrite(n, start, err)
	switch done, uncertain := r.outcome(err); {
	case done:
		if !res.Succeeded {
			r.count("transaction in vain")
		}
		r.add(&r.record.bank, start, t, oracle.Balance{Done: res.Succeeded, Values: values(res)})
	case uncertain:
		r.addUncertain(&r.record.bank, n, start, t, oracle.Balance{Unknown: true})
	}
}

// file makes one call on one file.
func (r *run) file(ctx context.Context, rng *rand.Rand, n *chubby.Client, unique string) {
	c := lincheck.FileCall{Path: fmt.Sprint("/file/", rng.IntN(filePaths)), Op: lincheck.FileOp(1 + rng.IntN(5)), New: unique, Delta: 1}
	if rng.IntN(2) == 0 {
		c.New = fmt.Sprint(rng.IntN(5)) // a small number, so that Add and CompareAndSwap can succeed
	}
	c.Old = fmt.Sprint(rng.IntN(5))
	_, _ = r.callFile(ctx, n, c) // the history has the outcome
}

// callFile makes the call c, and records it in the history of files.
func (r *run) callFile(ctx context.Context, n *chubby.Client, c lincheck.FileCall) (value string, err error) {
	start := r.now()
	switch c.Op {
	case lincheck.Get:
		var e chubby.Entry
		e, err = n.Get(ctx, c.Path)
		value = string(e.Data)
	case lincheck.Set:
		_, err = n.Set(ctx, c.Path, []byte(c.New))
	case lincheck.CompareAndSwap:
		_, err = n.CompareAndSwap(ctx, c.Path, []byte(c.Old), []byte(c.New))
	case lincheck.Add:
		var v int64
		v, err = n.Add(ctx, c.Path, c.Delta, math.MaxInt64)
		value = fmt.Sprint(v)
	case lincheck.Delete:
		err = n.Delete(ctx, c.Path)
	}
	if c.Op != lincheck.Get {
		r.noteWrite(n, start, err)
	}
	a := lincheck.FileAnswer{}
	switch done, uncertain := r.outcome(err); {
	case done:
		a.Value = value
	case uncertain:
		if c.Op != lincheck.Get {
			r.addUncertain(&r.record.files, n, start, c, lincheck.FileAnswer{Unknown: true})
		}
		return "", err
	case errors.Is(err, chubby.ErrNotFound):
		a.Missing = true
	case errors.Is(err, chubby.ErrConflict), errors.Is(err, chubby.ErrNotNumber):
		a.Refused = true
	default:
		return "", err // certainly not applied; if it was applied anyway, the linearizability check fails
	}
	r.add(&r.record.files, start, c, a)
	return value, err
}

func operation(client int, in, out any, call, ret int64) porcupine.Operation {
	return porcupine.Operation{ClientId: client, Input: in, Output: out, Call: call, Return: ret}
}
