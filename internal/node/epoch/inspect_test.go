package epoch

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// Inspect returns the members from a stopped node's directory without changing it, and refuses a
// directory that is in use.
func TestInspectListsMembersWithoutChanges(t *testing.T) {
	p := remainsIn(t)["dir"]
	survivor(t, p)
	n, err := Inspect(p.Dir)
	got := fmt.Sprintf("{%v %v %v %v %v}", n.ID, n.Cell, n.Epoch, n.Members, n.Damaged)
	if want := "{n1 c 7 [{n1 h1:1 true} {n2 h2:1 true} {n3 h3:1 true}] false}"; err != nil || got != want || len(n.Conf.Servers) != 3 || n.Server == "" {
		t.Errorf("%v, %v; want %s", n, err, want)
	}
	wantOld(t, standingOf(t, p))
	s := p.open(t)
	if _, err := Inspect(p.Dir); !errors.Is(err, fault.ErrInUse) {
		t.Errorf("while it is open: %v", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := Recover(storage.Config{Dir: p.Dir, AnyIdentity: true}, nil); err != nil {
		t.Fatal(err)
	}
	wantRecovered(t, standingOf(t, p))
}

// An operator can still find out which nodes belong to a cell from a node's data directory, even if
// the Raft log there is damaged.
func TestInspectReadsDamagedDirectory(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	// storage.Open refuses such a directory. Inspect must read it, and leave it usable for Recover.
	for name, damage := range map[string]func(b []byte){
		"one of bolt's two first pages": func(b []byte) { clear(b[:4096]) },
		"the last command of the log": func(b []byte) {
			for i := range b[:len(b)-16] { // damage every copy, because the file may repeat the page
				if bytes.HasPrefix(b[i:], []byte("/n")) && bytes.Contains(b[i:i+16], []byte("11")) {
					b[i] ^= 1
				}
			}
		},
	} {
		p := remainsIn(t)["dir"]
		survivor(t, p)
		file := filepath.Join(p.Dir, storage.LogFileName)
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		damage(b)
		if err := os.WriteFile(file, b, 0o600); err != nil {
			t.Fatal(err)
		}
		n, err := Inspect(p.Dir)
		if err != nil || n.ID != "n1" || len(n.Members) != 3 || !n.Damaged {
			t.Errorf("%s: %v, %v", name, n, err)
		}
		if _, err := storage.Open(p.Config); !errors.Is(err, fault.ErrCorrupt) {
			t.Errorf("%s: it opens: %v", name, err)
		}
		c := storage.Config{Dir: p.Dir, AnyIdentity: true, Lossy: true}
		if err = Recover(c, nil); errors.Is(err, fault.ErrCorrupt) {
			err = storage.Salvage(p.Dir, func(dir string) error {
				c.Dir = dir
				return Recover(c, nil)
			})
		}
		if g := standingOf(t, p); err != nil || g.value != "10" && g.value != "11" {
			t.Errorf("%s: Recover gives %+v, %v", name, g, err)
		}
	}
}

// Verify accepts an intact backup, and refuses a backup that is changed or truncated at any byte.
func TestVerifyDetectsAnyDamageToBackup(t *testing.T) {
	b := backedUp(t)
	got, err := Verify(bytes.NewReader(b))
	if err != nil || got.Cell != "c" || got.Epoch != 7 || got.Entries != 1 || got.Revision == 0 {
		t.Errorf("%+v, %v", got, err)
	}
	for i := range b {
		damaged := bytes.Clone(b)
		damaged[i] ^= 0x40
		if _, err := Verify(bytes.NewReader(damaged)); err == nil {
			t.Errorf("byte %d is damaged, and nobody says so", i)
		}
		if _, err := Verify(bytes.NewReader(b[:i])); !errors.Is(err, fault.ErrCorrupt) {
			t.Errorf("cut off at byte %d: %v", i, err)
		}
	}
}
