// Package witnesstest shows whether a register may be the witness of a cell. [TestMirror] does the
// same for a mirror.
//
//	func TestRegister(t *testing.T) {
//		witnesstest.Test(t, func() witnesstest.Register { return newClient(t) })
//	}
//
// Run it against the real store. A witness decides which of two nodes continues when they cannot
// reach each other, so a store that lets two writers win, or goes back to an older value, splits
// the cell.
package witnesstest

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/register"
)

// Register is what a [github.com/chubbygo/chubby.Witness] does.
type Register interface {
	// Load returns the value and its version, and nothing and "" if there is none.
	Load(ctx context.Context) (value []byte, version string, err error)
	// Swap replaces the value if it still has this version. Nil means that it certainly did. After
	// an error it may have, or may yet.
	Swap(ctx context.Context, version string, value []byte) error
}

// testTimeout is how long a whole test may wait for a store.
const testTimeout = 2 * time.Minute

// Test checks all that a witness needs: see [Race], and the rules in the comments of [Register].
// Each call of open returns another client of the same register, as another process would have. The
// register must be empty at first, and the store must respond without errors.
func Test(t *testing.T, open func() Register) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	a, b := open(), open()
	// expectValue checks that both clients read want, and returns its version.
	expectValue := func(want []byte) string {
		t.Helper()
		value, version, err := a.Load(ctx)
		if err != nil || !bytes.Equal(value, want) || (version == "") != (want == nil) {
			t.Fatalf("Load returned %q, version %q, error %v; want %q", value, version, err, want)
		}
		if v2, again, err := b.Load(ctx); err != nil || again != version || !bytes.Equal(v2, value) {
			t.Fatalf("another client reads %q, version %q, error %v; the first one %q, %q",
				v2, again, err, value, version)
		}
		return version
	}
	swap := func(version string, value []byte) {
		t.Helper()
		if err := a.Swap(ctx, version, value); err != nil {
			t.Fatalf("Swap of the version %q: %v", version, err)
		}
	}
	expectRefusal := func(why, version string) {
		t.Helper()
		if b.Swap(ctx, version, uniqueValue("must not be written")) == nil {
			t.Fatalf("Swap replaced the value, although %s (%q)", why, version)
		}
	}

	expectValue(nil)
	// A late write must not bring back a value that was deleted. Stores have different formats for
	// versions, so the test tries two.
	for _, version := range []string{"1", `"0123456789abcdef0123456789abcdef"`} {
		expectRefusal("there is none, and so none with this version", version)
	}
	expectValue(nil)
	ended, end := context.WithCancel(ctx)
	end()
	if a.Swap(ended, "", uniqueValue("")) == nil {
		t.Fatal("Swap returned nil with a context that had ended")
	}
	if _, _, err := a.Load(ended); err == nil {
		t.Fatal("Load returned nil with a context that had ended")
	}

	first := uniqueValue("first")
	_, made, err := a.Load(ctx) // the cancelled Swap may have taken effect
	if err != nil {
		t.Fatal(err)
	}
	swap(made, first)
	old := expectValue(first)
	expectRefusal("there is one already", "")
	all := make([]byte, 256)
	for i := range all {
		all[i] = byte(i)
	}
	large := append(uniqueValue("large"), bytes.Repeat(all, 4)...)[:1023]
	swap(old, large)
	current := expectValue(large)
	if current == old {
		t.Fatalf("two values have the same version %q", old)
	}
	expectRefusal("the version is an old one", old)
	if expectValue(large) != current {
		t.Fatal("a refused Swap changed the version")
	}
	// A cell tests a register in this way before it uses it.
	if err := register.Prove(ctx, a, current, func() []byte { return uniqueValue("proof") }); err != nil {
		t.Fatal(err)
	}
	_, current, err = a.Load(ctx)
	if err != nil {
		t.Fatal(err)
	}
	swap(current, []byte{})
	if v, version, err := a.Load(ctx); err != nil || len(v) != 0 || version == "" {
		t.Fatalf("after Swap of an empty value Load returned %q, version %q, error %v; "+
			"want an empty value with a version", v, version, err)
	}
	Race(t, open)
}

// swapAttempt is one call of Swap during Race.
type swapAttempt struct {
	replaced  string // the value that the Swap tried to replace
	depth     int    // the number of swaps from the initial value to this one
	succeeded bool   // Swap returned nil
}

// Race has eight clients replace the value of a register as fast as they can. Calls may fail, so
// the register may be behind a [Line].
//
// It checks that each version is replaced at most once, that no Swap that returned nil is lost, and
// that every later Load sees it.
func Race(t *testing.T, open func() Register) {
	t.Helper()
	const clients, each = 8, 12
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	var mu sync.Mutex
	attempts := make(map[string]*swapAttempt) // by the written value, which is unique
	newest := 0                               // the depth of the newest successful write
	depth := func(value string) int {         // the caller holds mu
		if a := attempts[value]; a != nil {
			return a.depth
		}
		return 0
	}
	// load reads the register, and checks that its value is at least as new as every write that had
	// succeeded before the call.
	load := func(r Register) (value, version string, err error) {
		mu.Lock()
		least := newest
		mu.Unlock()
		b, version, err := r.Load(ctx)
		if err != nil {
			return "", "", err
		}
		mu.Lock()
		defer mu.Unlock()
		if d := depth(string(b)); d < least {
			t.Errorf("Load returned an old value: number %d, although number %d had been written before the call",
				d, least)
		}
		return string(b), version, nil
	}

	var all sync.WaitGroup
	var refusal error // the last error of Load or Swap
	refused := func(err error) {
		mu.Lock()
		defer mu.Unlock()
		if ctx.Err() == nil {
			refusal = err
		}
	}
	for range clients {
		r := open()
		all.Go(func() {
			for won := 0; won < each && ctx.Err() == nil && !t.Failed(); {
				began := time.Now()
				before, version, err := load(r)
				if err != nil {
					refused(err)
					backOff(ctx, began)
					continue
				}
				value := string(uniqueValue("race"))
				mu.Lock()
				a := &swapAttempt{replaced: before, depth: depth(before) + 1}
				attempts[value] = a
				mu.Unlock()
				if err := r.Swap(ctx, version, []byte(value)); err != nil {
					refused(err)
					backOff(ctx, began)
					continue
				}
				won++
				mu.Lock()
				a.succeeded, newest = true, max(newest, a.depth)
				mu.Unlock()
			}
		})
	}
	all.Wait()
	// Each attempt records the value that it replaced. Every successful write must be on the chain
	// that leads back from the final value.
	r := open()
	last, _, err := load(r)
	for err != nil && ctx.Err() == nil {
		backOff(ctx, time.Now())
		last, _, err = load(r)
	}
	if ctx.Err() != nil {
		t.Fatalf("the register was too slow: %d of %d values were replaced in %v by %d attempts; the last error: %v",
			newest, clients*each, testTimeout, len(attempts), refusal)
	}
	inChain := make(map[string]bool)
	for v := last; attempts[v] != nil; v = attempts[v].replaced {
		inChain[v] = true
	}
	for value, a := range attempts {
		if a.succeeded && !inChain[value] {
			t.Errorf("Swap returned nil for the value %q, and it was lost: another one replaced the same version",
				value)
		}
	}
}

// backOff waits for a random time, up to the duration of the attempt that started at began. So the
// clients get out of step, and writers get a turn in a store where readers block them.
func backOff(ctx context.Context, began time.Time) {
	select {
	case <-time.After(mathrand.N(time.Since(began) + time.Millisecond)):
	case <-ctx.Done():
	}
}

// uniqueValue returns a value that was never written before, as each write of a cell is.
func uniqueValue(what string) []byte { return fmt.Appendf(nil, "%s %s", what, rand.Text()) }
