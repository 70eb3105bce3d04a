package storage

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// goneFileLines counts the errors in a log that report missing files and advise a backup.
type goneFileLines struct{ atomic.Int32 }

func (n *goneFileLines) Write(b []byte) (int, error) {
	line := string(b)
	if strings.Contains(line, `ERROR msg="data files were moved or removed"`) && strings.Contains(line, "backup") {
		n.Add(1)
	}
	return len(b), nil
}

// A store whose files are gone logs an error within 5 s, repeats it rarely, and keeps working.
func TestStoreReportsMovedOrRemovedFiles(t *testing.T) {
	remove := func(name string) func(string) error {
		return func(dir string) error { return os.Remove(filepath.Join(dir, name)) }
	}
	move := func(dir string) error { return os.Rename(dir, dir+".away") }
	for name, change := range map[string]func(dir string) error{
		"log removed":       remove(LogFileName),
		"journal removed":   remove(journalFileName),
		"snapshot removed":  remove(snapFileName),
		"directory removed": os.RemoveAll,
		"directory moved":   move,
		"directory replaced": func(dir string) error {
			other, err := Open(Config{Dir: dir + ".other", ID: "n9", Cell: "c"})
			if err != nil {
				return err
			}
			return errors.Join(other.Close(), move(dir), os.Rename(dir+".other", dir))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var lines goneFileLines
				wantAfter := func(d time.Duration, want int32) {
					t.Helper()
					time.Sleep(d)
					synctest.Wait()
					if got := lines.Load(); got != want {
						t.Fatalf("got %d errors in the log, want %d", got, want)
					}
				}
				p := places(t)["dir"]
				p.Logger = slog.New(slog.NewTextHandler(&lines, nil))
				s := p.founded(t)
				snapshot(t, s, 1, 1, []byte("replaces snap.db"))
				wantAfter(10*time.Second, 0)

				if err := change(p.Dir); err != nil {
					t.Skip(err) // Windows does not move or remove open files.
				}
				wantAfter(5*time.Second, 1)
				wantAfter(2*time.Minute, 2)
				if err := s.Run(func() { _ = s.Logs().StoreLogs(entries(2, 3, 1)) }); err != nil {
					t.Errorf("the store has failed: %v", err)
				}
			})
		})
	}
}
