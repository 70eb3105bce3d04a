package chubbycmd

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/node/epoch"
	"github.com/chubbygo/chubby/internal/state"
	logged "github.com/chubbygo/chubby/internal/state/command"
)

// storeBackup writes a backup of the cell "local" into dir, named as if taken hour hours after 1970.
func storeBackup(t *testing.T, dir string, hour int, epochNumber uint64, keys int) string {
	t.Helper()
	m := state.NewMachine(state.New("local", epochNumber))
	for i := range keys {
		set := logged.Command{Kind: logged.KindSet, Path: fmt.Sprint("/", i)}
		if _, err := m.Apply(uint64(i+1), 1, logged.Append(nil, &set)); err != nil {
			t.Fatal(err)
		}
	}
	root, _ := m.Publish()
	var b bytes.Buffer
	if err := epoch.Write(t.Context(), &b, root); err != nil {
		t.Fatal(err)
	}
	return write(t, filepath.Join(dir, backupName("local", time.Unix(int64(hour)*3600, 0))), b.String())
}

// With --keep 2, the last backups of the two fullest earlier epochs survive, and no more.
func TestBackupKeepSparesFullestEarlierEpochs(t *testing.T) {
	type backup struct {
		epoch uint64
		keys  int
	}
	for name, test := range map[string]struct {
		taken []backup
		want  []int // indexes into taken, the newest first
	}{
		"one epoch":            {[]backup{{1, 9}, {1, 1}, {1, 1}, {1, 1}}, []int{3, 2}},
		"a cell starts empty":  {[]backup{{1, 5}, {1, 4}, {2, 0}, {2, 0}, {2, 0}, {2, 0}}, []int{5, 4, 1}},
		"many small epochs":    {[]backup{{1, 5}, {2, 1}, {3, 1}, {4, 1}, {5, 1}, {6, 1}}, []int{5, 4, 3, 0}},
		"the fullest win":      {[]backup{{1, 3}, {2, 9}, {3, 4}, {4, 2}, {5, 0}, {5, 0}}, []int{5, 4, 2, 1}},
		"two cells take turns": {[]backup{{1, 5}, {2, 1}, {1, 5}, {2, 1}, {2, 1}, {2, 1}}, []int{5, 4, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			var files, want []string
			for hour, b := range test.taken {
				files = append(files, storeBackup(t, dir, hour, b.epoch, b.keys))
				if err := deleteOldBackups(dir, "local", 2); err != nil {
					t.Fatal(err)
				}
			}
			for _, i := range test.want {
				want = append(want, files[i])
			}
			if got, err := listBackups(dir, "local"); err != nil || !slices.Equal(got, want) {
				t.Errorf("got %v, %v; want %v", got, err, want)
			}
		})
	}
}

// A file that is damaged at its start or at its end does not take the place of an intact backup.
func TestBackupKeepPrefersIntactBackup(t *testing.T) {
	for _, keptPercent := range []int64{5, 99} {
		dir := t.TempDir()
		intact, damaged := storeBackup(t, dir, 0, 1, 5), storeBackup(t, dir, 1, 1, 5)
		newest := storeBackup(t, dir, 2, 2, 0)
		info, err := os.Stat(damaged)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Truncate(damaged, info.Size()*keptPercent/100); err != nil {
			t.Fatal(err)
		}
		if err := deleteOldBackups(dir, "local", 1); err != nil {
			t.Fatal(err)
		}
		if got, err := listBackups(dir, "local"); err != nil || !slices.Equal(got, []string{newest, intact}) {
			t.Errorf("with %d%% of the file: got %v, %v; want %s and %s", keptPercent, got, err, newest, intact)
		}
	}
}

// A file that an overlapping run has just deleted does not take the place of the fullest backup.
func TestBackupKeepIgnoresFileThatIsGone(t *testing.T) {
	dir := t.TempDir()
	fullest, gone := storeBackup(t, dir, 0, 1, 5), filepath.Join(dir, "gone")
	if got := fullestBackups([]string{gone, fullest}, 1); !slices.Equal(got, []string{fullest}) {
		t.Errorf("got %v, want %s", got, fullest)
	}
}

// The command names the backup of a lost cell that it keeps, and leaves its summary on stdout alone.
func TestBackupKeepNamesEarlierEpochs(t *testing.T) {
	useCell(t)
	dir := t.TempDir()
	lost := storeBackup(t, dir, 0, 1, 5)
	code, out, errs := typed(t, "", "backup", dir, "--keep", "1")
	if code != exitDone || strings.Count(out, "\n") != 1 || !strings.Contains(errs, filepath.Base(lost)) {
		t.Errorf("got exit code %d, want 0 and a notice about %s:\n%s%s", code, lost, out, errs)
	}
	if _, err := os.Stat(lost); err != nil {
		t.Error(err)
	}
}

// Backups that were named by a clock that was ahead stay, and displace neither the newest backups
// nor the last backup of a lost cell.
func TestBackupKeepIgnoresNamesFromFuture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		now := int(time.Now().Unix() / 3600) // virtual time starts on a full hour
		lost := storeBackup(t, dir, now-3, 1, 5)
		storeBackup(t, dir, now-2, 2, 0)
		want := []string{
			lost,
			storeBackup(t, dir, now-1, 2, 0), storeBackup(t, dir, now, 2, 0),
			storeBackup(t, dir, now+1, 1, 0), storeBackup(t, dir, now+9000, 1, 0),
		}
		if err := deleteOldBackups(dir, "local", 2); err != nil {
			t.Fatal(err)
		}
		if got, err := filepath.Glob(filepath.Join(dir, "*")); err != nil || !slices.Equal(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	})
}

// Backups into one file keep its previous contents only if those are intact, of another epoch, and
// have more keys.
func TestBackupToFileSparesFullerBackupOfOtherEpoch(t *testing.T) {
	useCell(t)
	runScript(t, []scriptLine{{"set /config 1", 0, ""}})
	ownEpoch := func() uint64 {
		file := filepath.Join(t.TempDir(), "own.chubby")
		typed(t, "", "backup", file)
		return orPanic(readBackupEpoch(file))
	}()
	for name, c := range map[string]struct {
		epoch         uint64
		keys          int
		damaged, kept bool
	}{
		"more keys":  {epoch: 1, keys: 5, kept: true},
		"no keys":    {epoch: 1},
		"same epoch": {epoch: ownEpoch, keys: 5},
		"damaged":    {epoch: 1, keys: 5, damaged: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			file := storeBackup(t, dir, 0, c.epoch, c.keys)
			old := orPanic(os.ReadFile(file))
			if c.damaged {
				write(t, file, string(old[:len(old)-1]))
			}
			for _, warns := range []bool{c.kept, false} {
				if code, _, errs := typed(t, "", "backup", file); code != exitDone || strings.Contains(errs, ".chubby.1") != warns {
					t.Errorf("got exit code %d and %q, want 0 and a notice: %v", code, errs, warns)
				}
			}
			if got := orPanic(readBackupEpoch(file)); got != ownEpoch {
				t.Errorf("the file has epoch %d, want the cell's %d", got, ownEpoch)
			}
			files := orPanic(os.ReadDir(dir))
			if aside, _ := os.ReadFile(file + ".1"); c.kept && !bytes.Equal(aside, old) || !c.kept && len(files) != 1 {
				t.Errorf("got the files %v, want the old backup among them: %v", files, c.kept)
			}
		})
	}
}
