package storage

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/internal/base/notice"
)

const dirCheckInterval = 2 * time.Second

// watchDir logs an error while files of an open store are missing from their directory. Writes
// cannot notice that, because they go to open descriptors. The store keeps working, since the
// node's memory may be the last copy of the data. stop returns when the checks have ended.
func watchDir(d *snapDir, log *slog.Logger) (stop func()) {
	journal, _ := os.Stat(d.path(journalFileName)) // After an error, any journal counts as the right one.
	opened := map[string]os.FileInfo{
		LogFileName:     d.lockedLog,
		journalFileName: journal,
		snapFileName:    nil, // Each snapshot replaces this file.
	}
	stopped := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(dirCheckInterval)
		defer tick.Stop()
		var gone notice.Condition
		for {
			select {
			case <-tick.C:
			case <-stopped:
				return
			}
			names := listGoneFiles(d, opened)
			switch {
			case len(names) == 0 && gone.Ends():
				log.Info("data files are back", "dir", d.dir)
			case len(names) > 0 && gone.Lasts(time.Now(), gone.For()+dirCheckInterval):
				log.Error("data files were moved or removed", "dir", d.dir, "files", notice.List(names, len(names)),
					"cure", "take a backup now, and do not restart this node before that: "+
						"its memory may be the last copy of the data, and its next snapshot can stop it")
			}
		}
	})
	return func() {
		close(stopped)
		wg.Wait()
	}
}

// listGoneFiles returns the names in opened that lead to no file, or to another file than before. A
// name with a nil value only has to exist.
func listGoneFiles(d *snapDir, opened map[string]os.FileInfo) (names []string) {
	for name, before := range opened {
		now, err := os.Stat(d.path(name))
		missing := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
		if missing || err == nil && before != nil && !os.SameFile(now, before) {
			names = append(names, name)
		}
	}
	return names
}
