package oracle

import (
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/chubbygo/chubby"
)

// Every oracle accepts what is right and finds each lie. A case says in want what it is told; "" is nothing.
func check(t *testing.T, name, want string, wrong []string) {
	t.Run(name, func(t *testing.T) {
		switch {
		case want == "" && len(wrong) > 0:
			t.Errorf("a false alarm: %v", wrong)
		case want != "" && !strings.Contains(strings.Join(wrong, "\n"), want):
			t.Errorf("told %q, want %q", wrong, want)
		}
	})
}

func TestExclusion(t *testing.T) {
	hold := func(who string, shared bool, from, alive time.Duration) Holding {
		return Holding{Who: who, Path: "/l", Shared: shared, Granted: from, Alive: alive}
	}
	for _, c := range []struct {
		name, want string
		list       []Holding
	}{
		{"one after the other", "", []Holding{hold("b", false, 5, 9), hold("a", false, 1, 5)}},
		{"readers together", "", []Holding{hold("a", true, 1, 9), hold("b", true, 2, 8), hold("c", false, 10, 11)}},
		{"a clock that lies", "", []Holding{hold("a", false, 1, 0), hold("b", false, 2, 8)}},
		{"other paths", "", []Holding{hold("a", false, 1, 9), {Path: "/m", Granted: 2, Alive: 3}}},
		{"two writers", "held at once", []Holding{hold("a", false, 1, 9), hold("b", false, 2, 8)}},
		{"a reader under a writer", "held at once", []Holding{hold("a", false, 1, 9), hold("b", true, 2, 8)}},
		{"a writer among readers", "held at once", []Holding{hold("a", true, 1, 9), hold("b", true, 2, 3), hold("c", false, 4, 5)}},
	} {
		check(t, c.name, c.want, Exclusion(c.list))
	}
}

func TestGenerations(t *testing.T) {
	grant := func(shared bool, called, granted time.Duration, epoch, generation uint64) Holding {
		return Holding{Path: "/l", Shared: shared, Called: called, Granted: granted, Epoch: epoch, Generation: generation}
	}
	for _, c := range []struct {
		name, want string
		list       []Holding
	}{
		{"growing", "", []Holding{grant(false, 1, 2, 1, 5), grant(true, 3, 4, 1, 7), grant(true, 5, 6, 1, 7), grant(false, 7, 8, 1, 9)}},
		{"told late", "", []Holding{grant(false, 1, 9, 1, 5), grant(false, 2, 3, 1, 7)}},
		{"a new epoch", "", []Holding{grant(false, 1, 2, 1, 50), grant(false, 3, 4, 2, 3)}},
		{"going back", "does not grow", []Holding{grant(false, 1, 2, 1, 7), grant(false, 3, 4, 1, 5)}},
		{"used again", "does not grow", []Holding{grant(false, 1, 2, 1, 7), grant(false, 3, 4, 1, 7)}},
		{"a reader in a writer's", "does not grow", []Holding{grant(false, 1, 2, 1, 7), grant(true, 3, 4, 1, 7)}},
		{"a writer in a reader's", "does not grow", []Holding{grant(true, 1, 2, 1, 7), grant(false, 3, 4, 1, 7)}},
		{"back to an old epoch", "does not grow", []Holding{grant(false, 1, 2, 2, 3), grant(false, 3, 4, 1, 50)}},
	} {
		check(t, c.name, c.want, Generations(c.list))
	}
}

func TestFenced(t *testing.T) {
	read := func(g uint64, v int) Access { return Access{Path: "/r", Generation: g, Value: v} }
	write := func(g uint64, v int) Access { return Access{Path: "/r", Generation: g, Write: true, Value: v} }
	refused := func(a Access) Access { a.Refused = true; return a }
	for _, c := range []struct {
		name, want string
		list       []Access
	}{
		{"in turn", "", []Access{read(3, 0), write(3, 1), read(5, 1), write(5, 2), write(5, 3)}},
		{"late, and refused", "", []Access{read(3, 0), read(5, 0), write(5, 1), refused(write(3, 1))}},
		{"late, and nobody was newer there", "", []Access{read(3, 0), write(3, 1), refused(read(2, 0))}},
		{"late, and accepted", "after generation 5", []Access{read(3, 0), read(5, 0), write(5, 1), write(3, 1)}},
		{"refused for nothing", "after generation 3", []Access{read(3, 0), refused(write(3, 1))}},
		{"a lost step", "undoes", []Access{write(3, 1), write(5, 1)}},
		{"an old value", "not there", []Access{write(3, 1), read(5, 0)}},
	} {
		check(t, c.name, c.want, Fenced(c.list))
	}
}

func TestOnce(t *testing.T) {
	for _, c := range []struct {
		name, want string
		count      Count
	}{
		{"all", "", Count{Answers: []int64{2, 1, 3}, End: 3}},
		{"an uncertain one that happened", "", Count{Answers: []int64{1, 3}, Perhaps: 1, End: 3}},
		{"and one that did not", "", Count{Answers: []int64{1, 2}, Perhaps: 1, End: 2}},
		{"a lost one", "stands at 2", Count{Answers: []int64{1, 2, 3}, End: 2}},
		{"done twice", "stands at 4", Count{Answers: []int64{1, 2, 3}, End: 4}},
		{"an uncertain one done twice", "stands at 4", Count{Answers: []int64{1, 2}, Perhaps: 1, End: 4}},
		{"two told the same", "told 2", Count{Answers: []int64{1, 2, 2}, End: 3}},
	} {
		check(t, c.name, c.want, Once(c.count))
	}
}

func TestWatches(t *testing.T) {
	full := Watch{"a", 3, []Change{{3, "/x"}, {5, "/y"}, {6, "/x /z"}, {9, "/x"}}}
	late := Watch{"b", 5, []Change{{5, "/y"}, {6, "/x /z"}}}
	for _, c := range []struct {
		name, want string
		other      Watch
		written    map[uint64]string
	}{
		{"the same", "", late, map[uint64]string{6: "/z", 2: "/x", 20: "/x"}},
		{"nothing yet", "", Watch{"b", 7, nil}, nil},
		{"a gap", "misses 6", Watch{"b", 5, []Change{{5, "/y"}, {9, "/x"}}}, nil},
		{"a gap at the start", "misses 5", Watch{"b", 4, []Change{{6, "/x /z"}}}, nil},
		{"a write that nobody is told of", "misses 8", late, map[uint64]string{8: "/x"}},
		{"twice", "out of order", Watch{"b", 5, []Change{{5, "/y"}, {5, "/y"}}}, nil},
		{"backwards", "out of order", Watch{"b", 5, []Change{{6, "/x /z"}, {5, "/y"}}}, nil},
		{"too early", "out of order", Watch{"b", 6, []Change{{5, "/y"}}}, nil},
		{"another history", "another one", Watch{"b", 5, []Change{{5, "/z"}}}, nil},
		{"another path", "wrote /x", late, map[uint64]string{5: "/x"}},
		{"half of a transaction", "another one", Watch{"b", 5, []Change{{5, "/y"}, {6, "/x"}}}, nil},
	} {
		check(t, c.name, c.want, Watches([]Watch{full, c.other}, c.written))
	}
}

func TestStates(t *testing.T) {
	wrong, n := States([]Sight{{"a", 1, 5, 50}, {"b", 1, 5, 50}, {"a", 1, 5, 50}, {"b", 2, 5, 99}})
	check(t, "equal", "", wrong)
	if n != 1 {
		t.Errorf("%d comparisons of two nodes, want 1", n)
	}
	wrong, _ = States([]Sight{{"a", 1, 5, 50}, {"b", 1, 6, 60}, {"b", 1, 5, 51}})
	check(t, "different", "at index 5", wrong)
}

func TestSessions(t *testing.T) {
	const s = time.Second
	expired := func(at time.Duration, more ...Moment) Life {
		return Life{"a", 12 * s, append([]Moment{{0, chubby.SessionActive}, {at, chubby.SessionExpired}}, more...)}
	}
	for _, c := range []struct {
		name, want string
		life       Life
		trouble    []Span
	}{
		{"saved", "", Life{"a", 12 * s, []Moment{{0, chubby.SessionActive}, {20 * s, chubby.SessionJeopardy}, {21 * s, chubby.SessionActive}}}, nil},
		{"cut off", "", expired(30 * s), []Span{{15 * s, 40 * s}}},
		{"one fault after the other", "", expired(30 * s), []Span{{24 * s, 40 * s}, {15 * s, 20 * s}}},
		{"for nothing", "all was well", expired(30 * s), nil},
		{"by a failover", "all was well", expired(30 * s), []Span{{17 * s, 19 * s}}},
		{"long after", "all was well", expired(30 * s), []Span{{1 * s, 20 * s}}},
		{"back from the dead", "came back", expired(30*s, Moment{31 * s, chubby.SessionActive}), []Span{{15 * s, 40 * s}}},
	} {
		check(t, c.name, c.want, Sessions([]Life{c.life}, c.trouble, 5*s))
	}
}

func TestBank(t *testing.T) {
	op := func(call, ret int64, in Transfer, out Balance) porcupine.Operation {
		return porcupine.Operation{ClientId: int(call), Input: in, Output: out, Call: call, Return: ret}
	}
	look := func(call int64, v ...int) porcupine.Operation {
		return op(call, call+1, Transfer{}, Balance{Values: [Accounts]int(v)})
	}
	move := Transfer{0, 1, [Accounts]int{5, 5, 5}}
	for _, c := range []struct {
		name, want string
		ops        []porcupine.Operation
	}{
		{"moved", "", []porcupine.Operation{look(1, 5, 5, 5), op(3, 4, move, Balance{Done: true, Values: [Accounts]int{4, 6, 5}}), look(5, 4, 6, 5)}},
		{"perhaps, and late", "", []porcupine.Operation{op(1, Never, move, Balance{Unknown: true}), look(3, 5, 5, 5), look(5, 4, 6, 5)}},
		{"perhaps twice", "cannot be put", []porcupine.Operation{op(1, Never, move, Balance{Unknown: true}), look(3, 4, 6, 5), look(5, 3, 7, 5)}},
		{"half", "cannot be put", []porcupine.Operation{op(1, 2, move, Balance{Done: true, Values: [Accounts]int{4, 6, 5}}), look(3, 4, 5, 5)}},
		{"stale", "cannot be put", []porcupine.Operation{op(1, 2, move, Balance{Done: true, Values: [Accounts]int{4, 6, 5}}), look(3, 5, 5, 5)}},
		{"against its condition", "cannot be put", []porcupine.Operation{
			op(1, 2, move, Balance{Done: true, Values: [Accounts]int{4, 6, 5}}), op(3, 4, move, Balance{Done: true, Values: [Accounts]int{3, 7, 5}}),
		}},
	} {
		wrong, picture := Linear("the bank", Bank(5), c.ops, time.Minute)
		check(t, c.name, c.want, wrong)
		if picture != nil {
			var b strings.Builder
			if err := picture(&b); err != nil || b.Len() < 1000 {
				t.Errorf("picture of %d bytes, %v", b.Len(), err)
			}
		}
	}
}

// An uncertain write is settled by the first return of a write that began after it had returned.
func TestSettledBy(t *testing.T) {
	for _, c := range []struct {
		name      string
		successes []Span
		want      int64
	}{
		{"no write", nil, Never},
		{"a write that began earlier", []Span{{From: 4, To: 6}}, Never},
		{"a write that began at the same time", []Span{{From: 5, To: 6}}, Never},
		{"the first to return", []Span{{From: 6, To: 20}, {From: 7, To: 9}, {From: 8, To: 10}}, 9},
	} {
		if got := SettledBy(5, c.successes); got != c.want {
			t.Errorf("%s: got %d, want %d", c.name, got, c.want)
		}
	}
}
