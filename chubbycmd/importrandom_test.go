package chubbycmd

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// keyState is what must be equal in two cells that got the same calls.
type keyState struct {
	value                     string
	dir, ephemeral, wasLocked bool
	ttl                       time.Duration
}

// fillRandomly creates keys and locks of all kinds. It uses few names, so that two trees collide.
func (c *importCell) fillRandomly(r *rand.Rand) {
	ctx := c.t.Context()
	for range r.IntN(40) {
		key := ""
		for range 1 + r.IntN(3) {
			key += []string{"/a", "/ab", "/plan", "/planner"}[r.IntN(4)]
		}
		data := []byte([]string{"", "x", "y"}[r.IntN(3)])
		var o chubby.CreateOptions
		switch r.IntN(8) {
		case 0:
			o.Dir, o.Ephemeral, data = true, r.IntN(3) == 0, nil
		case 1:
			o.Ephemeral = true
		case 2:
			o.TTL = time.Hour
		}
		if r.IntN(8) > 0 {
			_, _ = c.Create(ctx, key, data, o) // another key may be in the way
		}
		if r.IntN(3) == 0 {
			if l, err := c.TryLock(ctx, key); err == nil && r.IntN(2) == 0 {
				orPanic(0, l.Unlock(ctx))
			}
		}
	}
}

func (c *importCell) readKeys(dir string) map[string]keyState {
	keys := make(map[string]keyState)
	for _, e := range orPanic(c.ListContents(c.t.Context(), dir)) {
		keys[e.Path] = keyState{string(e.Data), e.Stat.Dir, e.Stat.Ephemeral, e.Stat.LockGeneration != 0, e.Stat.TTL}
		if e.Stat.Children > 0 {
			maps.Copy(keys, c.readKeys(e.Path))
		}
	}
	return keys
}

func (c *importCell) readLocks() (locks string) {
	for l, err := range c.Locks(c.t.Context(), "/") {
		locks += fmt.Sprintln(orPanic(l, err).Path, l.Generation)
	}
	return locks
}

// An interrupted import of a random tree harms nothing, and a second run ends like a twin's only run.
func TestImportOfRandomTrees(t *testing.T) {
	seeds := uint64(8)
	if slow.Enabled() && !testing.Short() {
		seeds = 100
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { importRandomTree(t, seed) })
		})
	}
}

func importRandomTree(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	old, now, twin := newImportCell(t), newImportCell(t), newImportCell(t)
	old.fillRandomly(r)
	for _, c := range []*importCell{now, twin} {
		c.fillRandomly(rand.New(rand.NewPCG(seed, 1)))
		c.cell.Delay(time.Millisecond, time.Millisecond)
	}
	backup, saved, before, locks := old.backup(), old.readKeys("/"), now.readKeys("/"), now.readLocks()
	top, overwrite := "/", r.IntN(2) == 0
	if len(saved) > 0 && r.IntN(3) == 0 {
		top = slices.Sorted(maps.Keys(saved))[r.IntN(len(saved))]
	}
	args := fmt.Sprintf("%s --json --timeout 1s --overwrite=%v", top, overwrite)
	within := func(key, dir string) bool { return dir == "/" || strings.HasPrefix(key+"/", dir+"/") }

	checkUnharmed := func() map[string]keyState {
		after := now.readKeys("/")
		for key, was := range before {
			isPlan := strings.HasSuffix(key, "/plan") && (before[key+"ner"].wasLocked || saved[key+"ner"].wasLocked)
			replaced := was
			if s, ok := saved[key]; ok && overwrite && within(key, top) && !isPlan && s.ttl == was.ttl &&
				!was.wasLocked && !s.wasLocked && !was.ephemeral && !s.ephemeral {
				replaced.value = s.value
			}
			if is, ok := after[key]; !ok || is != was && is != replaced {
				t.Errorf("%s was %+v, and is %+v (present: %v)", key, was, is, ok)
			}
		}
		for key, is := range after {
			s, ok := saved[key]
			if _, had := before[key]; !had && (!ok || !within(key, top) && !within(top, key) ||
				is.value != s.value || is.dir != s.dir || is.ttl != s.ttl || is.ephemeral || s.ephemeral && !s.dir) {
				t.Errorf("%s has appeared as %+v, but the backup has %+v", key, is, s)
			}
		}
		if got := now.readLocks(); got != locks {
			t.Errorf("the locks are\n%swant\n%s", got, locks)
		}
		return after
	}
	checkComplete := func(code int, out string, after map[string]keyState) {
		listed, wantCode := make(map[string]bool), exitDone
		for line := range strings.Lines(out) {
			var l struct{ Outcome, Path string }
			orPanic(0, json.Unmarshal([]byte(line), &l))
			listed[l.Path] = l.Outcome != "overwrite"
			if l.Outcome == "differs" || l.Outcome == "refused" {
				wantCode = exitNo
			}
		}
		if code != wantCode {
			t.Errorf("the exit code is %d, want %d after\n%s", code, wantCode, out)
		}
		for key, s := range saved {
			is, ok := after[key]
			is.wasLocked = s.wasLocked
			if within(key, top) && !s.ephemeral && !listed[key] && (!ok || is != s) {
				t.Errorf("%s is %+v (present: %v), want %+v, or a line in\n%s", key, is, ok, s, out)
			}
		}
	}

	now.runImport(t.Context(), backup, args+" --dry-run")
	if !maps.Equal(now.readKeys("/"), before) {
		t.Error("the dry run has changed keys")
	}
	start := time.Now()
	wantCode, _, _ := twin.runImport(t.Context(), backup, args)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	interrupt := []func(){cancel, func() { now.cell.CutClients(0) }}[r.IntN(2)]
	timer := time.AfterFunc(time.Duration((0.3+0.7*r.Float64())*float64(time.Since(start))), interrupt)
	code, out, errs := now.runImport(ctx, backup, args)
	timer.Stop()
	synctest.Wait()
	now.cell.Heal()
	time.Sleep(time.Second) // a write may still be on its way
	switch after := checkUnharmed(); {
	case code <= exitNo:
		checkComplete(code, out, after)
	case code != exitUncertain && !maps.Equal(after, before):
		t.Errorf("the exit code is %d after a write: %s", code, errs)
	}
	t.Logf("the interrupted import %s has exited with %d", args, code)

	code, out, _ = now.runImport(t.Context(), backup, args)
	after := checkUnharmed()
	checkComplete(code, out, after)
	if want := twin.readKeys("/"); code != wantCode || !maps.Equal(after, want) {
		t.Errorf("the second run ends with %d and\n%v\nwant %d and\n%v", code, after, wantCode, want)
	}
}
