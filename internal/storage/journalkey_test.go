package storage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// flipKeyBit flips one bit of a record's key in log.db. It changes the older copies on free pages too,
// so that Salvage cannot rely on them.
func flipKeyBit(t *testing.T, p *place, key []byte, bit int) {
	t.Helper()
	path := filepath.Join(p.Dir, LogFileName)
	b, err := os.ReadFile(path)
	if err != nil || !bytes.Contains(b, key) {
		t.Fatalf("log.db lacks the key %q: %v", key, err)
	}
	flipped := bytes.Clone(key)
	flipped[bit/8] ^= 1 << (bit % 8)
	if err := os.WriteFile(path, bytes.ReplaceAll(b, key, flipped), 0o600); err != nil {
		t.Fatal(err)
	}
}

// lastKeyBit is a bit of keyJournal whose flip leaves bolt's keys in order, so bolt's pages look intact.
const lastKeyBit = 48

// wantRefusal fails the test unless Open returns ErrCorrupt, and returns that error's text.
func wantRefusal(t *testing.T, p *place) string {
	t.Helper()
	s, err := Open(p.config())
	if err == nil {
		defer s.Close()
		t.Fatalf("Open accepts the directory, with the entries up to %d", s.lastIndex())
	}
	if !errors.Is(err, fault.ErrCorrupt) {
		t.Fatalf("got %v, want ErrCorrupt", err)
	}
	return err.Error()
}

// Open refuses a killed node whose log.db has a flipped bit in the key that names the journal, and
// advises Recover.
func TestDamagedJournalKeyIsRefused(t *testing.T) {
	t.Parallel()
	p := places(t)["dir"]
	store1(t, p.founded(t), entries(2, 20, 1))
	killed := kill(t, p)
	flipKeyBit(t, killed, keyJournal, lastKeyBit)
	for range 2 { // as under a supervisor
		if text := wantRefusal(t, killed); !strings.Contains(text, `"journal" is missing`) || !strings.Contains(text, "try Recover") {
			t.Errorf("the error must name the record and advise Recover: %s", text)
		}
	}
}

// Whichever bit flips in the key that names the journal, Open refuses a killed node and Salvage saves all
// entries, under every sync policy.
func TestEveryFlipInJournalKeyIsRefused(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("salvages 168 directories")
	}
	t.Parallel()
	for _, policy := range []SyncPolicy{SyncAlways, SyncEverySecond, SyncNever} {
		t.Run(fmt.Sprint("policy=", policy), func(t *testing.T) {
			t.Parallel()
			p := places(t)["dir"]
			p.Sync, p.Boot = policy, "first"
			store1(t, p.founded(t), entries(2, 20, 1))
			for bit := range 8 * len(keyJournal) {
				t.Run(fmt.Sprint("bit=", bit), func(t *testing.T) {
					killed := kill(t, p)
					flipKeyBit(t, killed, keyJournal, bit)
					wantRefusal(t, killed)
					var snapped, last uint64
					if err := Salvage(killed.Dir, begunAnew(&snapped, &last)); err != nil || last != 20 {
						t.Errorf("Salvage saves the entries up to %d of 20: %v", last, err)
					}
				})
			}
		})
	}
}

// A closed node does not need its journal, so it opens although the key that names the journal is damaged.
func TestClosedNodeOpensWithDamagedJournalKey(t *testing.T) {
	t.Parallel()
	p := places(t)["dir"]
	s := p.founded(t)
	store1(t, s, entries(2, 20, 1))
	closeStore(t, s)
	flipKeyBit(t, p, keyJournal, lastKeyBit)
	store1(t, p.open(t), entries(21, 22, 1))
	wantLog(t, kill(t, p).open(t), 1, 22, constant(1))
}

// A directory opens if its first start has ended after it created the journal, but before log.db named it.
func TestInterruptedCreationOfJournalIsRepeated(t *testing.T) {
	t.Parallel()
	p := places(t)["dir"]
	obstacle := filepath.Join(p.Dir, journalNoteName) // Open creates this file just after the journal
	if err := os.MkdirAll(obstacle, 0o700); err != nil {
		t.Fatal(err)
	}
	if s, err := Open(p.config()); err == nil {
		closeStore(t, s)
		t.Fatal("the first start was not interrupted")
	}
	if err := os.Remove(obstacle); err != nil || !exists(filepath.Join(p.Dir, journalFileName)) {
		t.Fatalf("the first start has left no journal: %v", err)
	}
	wantLog(t, p.founded(t), 1, 1, constant(1))
}

// Open keeps the journal if log.db names none and its term is unreadable too, because the node may have run.
func TestJournalSurvivesDamageToItsKeyAndTheVote(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), journalFileName)
	if err := os.WriteFile(path, []byte("records"), 0o600); err != nil {
		t.Fatal(err)
	}
	j, err := openJournalFile(path, &tapeLog{d: newTape()}, journalOptions{})
	if err == nil {
		defer j.Close()
	}
	if b, _ := os.ReadFile(path); !errors.Is(err, fault.ErrCorrupt) || string(b) != "records" {
		t.Errorf("got %v and a journal of %d bytes, want ErrCorrupt and the old journal", err, len(b))
	}
}
