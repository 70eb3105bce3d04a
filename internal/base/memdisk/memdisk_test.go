package memdisk

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestDisk writes, syncs and crashes at random, beside two maps: what is there, and what is safe.
func TestDisk(t *testing.T) {
	const seed = 1
	rng := rand.New(rand.NewPCG(seed, seed))
	t.Logf("seed %d", seed)
	d := new(Disk)
	h, err := d.Open()
	if err != nil {
		t.Fatal(err)
	}
	now, safe := map[string]string{}, map[string]string{}
	for step := range 1500 {
		if rng.IntN(50) == 0 {
			d.Crash()
			if err := h.Write(true, Change{"t", "x", []byte("x")}); err != ErrGone {
				t.Fatalf("step %d: write after the crash: %v", step, err)
			}
			if h, err = d.Open(); err != nil {
				t.Fatal(err)
			}
			now = maps.Clone(safe)
		}
		var changes []Change
		for range rng.IntN(5) {
			k := fmt.Sprintf("%03d", rng.IntN(200))
			if rng.IntN(3) == 0 {
				changes = append(changes, Change{"t", k, nil})
				delete(now, k)
			} else {
				v := fmt.Sprint(step)
				changes = append(changes, Change{"t", k, []byte(v)})
				now[k] = v
			}
		}
		sync := rng.IntN(4) == 0
		if err := h.Write(sync, changes...); err != nil {
			t.Fatal(err)
		}
		if sync {
			safe = maps.Clone(now)
		}
		want := slices.Sorted(maps.Keys(now))
		keys, err := h.Keys("t", "")
		if err != nil || !slices.Equal(keys, want) {
			t.Fatalf("step %d: keys are %v, %v, want %v", step, keys, err, want)
		}
		for _, k := range keys {
			if v, err := h.Get("t", k); err != nil || string(v) != now[k] {
				t.Fatalf("step %d: %s is %q, %v, want %q", step, k, v, err, now[k])
			}
		}
		first, last, err := h.Ends("t")
		if len(want) > 0 && (first != want[0] || last != want[len(want)-1]) || err != nil {
			t.Fatalf("step %d: ends are %s and %s, %v", step, first, last, err)
		}
	}
}

func TestDiskOwner(t *testing.T) {
	d := new(Disk)
	h, err := d.Open()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Open(); err != ErrInUse {
		t.Errorf("second open: %v, want ErrInUse", err)
	}
	if err := h.Write(false, Change{"t", "pa", []byte("1")}, Change{"t", "pb", nil}, Change{"t", "q", []byte{}}); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(h.Close(), h.Close()); err != nil {
		t.Fatal(err)
	}
	for name, f := range map[string]func() error{
		"write": func() error { return h.Write(true) },
		"get":   func() error { _, err := h.Get("t", "pa"); return err },
		"ends":  func() error { _, _, err := h.Ends("t"); return err },
		"keys":  func() error { _, err := h.Keys("t", ""); return err },
	} {
		if err := f(); err != ErrGone {
			t.Errorf("%s after close: %v, want ErrGone", name, err)
		}
	}
	// A process that ends loses nothing that it wrote.
	if h, err = d.Open(); err != nil {
		t.Fatal(err)
	}
	if keys, err := h.Keys("t", "p"); err != nil || !slices.Equal(keys, []string{"pa"}) {
		t.Errorf("keys are %v, %v", keys, err)
	}
	if v, err := h.Get("t", "q"); err != nil || v == nil {
		t.Errorf("an empty value is %v, %v", v, err)
	}
}

// A crash can come between a write and its answer, and a process can end without taking anything along.
func TestDiskEnds(t *testing.T) {
	d := new(Disk)
	open := func() *Handle {
		t.Helper()
		h, err := d.Open()
		if err != nil {
			t.Fatal(err)
		}
		return h
	}
	want := func(h *Handle, keys ...string) {
		t.Helper()
		if got, err := h.Keys("t", ""); err != nil || !slices.Equal(got, keys) {
			t.Errorf("keys are %v, %v, want %v", got, err, keys)
		}
	}
	for i, sync := range []bool{true, false} {
		h, crashed := open(), make(chan struct{})
		d.CrashAfterWrite(func() { close(crashed) })
		if err := h.Write(sync, Change{"t", fmt.Sprint(i), []byte("x")}); err != ErrGone {
			t.Errorf("the write before the crash, sync %v: %v", sync, err)
		}
		<-crashed
	}
	h := open()
	want(h, "0")
	if err := h.Write(false, Change{"t", "2", []byte("x")}); err != nil {
		t.Fatal(err)
	}
	d.Kill()
	if err := h.Write(true); err != ErrGone {
		t.Errorf("write of a killed process: %v", err)
	}
	h = open()
	want(h, "0", "2")
	killed := make(chan struct{})
	d.KillAfterWrite(func() { close(killed) })
	if err := h.Write(false, Change{"t", "3", []byte("x")}); err != ErrGone {
		t.Errorf("the write before the end of the process: %v", err)
	}
	<-killed
	want(open(), "0", "2", "3")
}

// A memory disk is its own machine: a crash ends a run of it, a close does not.
func TestDiskBoot(t *testing.T) {
	d := new(Disk)
	open := func() *Handle {
		t.Helper()
		h, err := d.Open()
		if err != nil {
			t.Fatal(err)
		}
		return h
	}
	h := open()
	first := h.Boot()
	if err := h.Close(); err != nil {
		t.Fatal(err)
	}
	if again := open().Boot(); again != first || first == "" {
		t.Errorf("boot %q, after a close %q", first, again)
	}
	d.Crash()
	if after := open().Boot(); after == first {
		t.Errorf("still %q after a crash", after)
	}
}
