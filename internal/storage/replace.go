package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// damagedSuffix ends the names under which Recover keeps the files that it has replaced.
const damagedSuffix = ".damaged"

// replaceFiles moves the files in temp to dir, and keeps the files that they replace under other
// names. If the process dies or the power fails, Recover can start again. Each step is durable
// before the next:
//
//   - log.db gets its second name last. While it has both names, the next Recover finds the other
//     old files under their second names (findInterruptedRecover).
//   - The journal is replaced first, and log.db last. In between, Open refuses the journal as that
//     of another directory.
func replaceFiles(dir, temp string) error {
	names := []string{journalFileName, snapFileName, journalNoteName, LogFileName}
	if findInterruptedRecover(dir) == 0 {
		n := 1
		isTaken := func(name string) bool { return exists(filepath.Join(dir, damagedFileName(name, n))) }
		for slices.ContainsFunc(names, isTaken) {
			n++
		}
		for _, name := range names {
			kept := filepath.Join(dir, damagedFileName(name, n))
			if err := errors.Join(linkOrCopy(filepath.Join(dir, name), kept), syncDir(dir)); err != nil {
				return err
			}
		}
	}
	for _, name := range names {
		err := os.Rename(filepath.Join(temp, name), filepath.Join(dir, name))
		if err == nil {
			err = syncDir(dir)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// damagedFileName returns the name under which the nth Recover of a directory keeps the damaged
// file name.
func damagedFileName(name string, n int) string {
	if n > 1 {
		name = fmt.Sprint(name, ".", n)
	}
	return name + damagedSuffix
}

// findInterruptedRecover returns the number of a Recover that died while it replaced the files of
// dir, or 0 if there is none.
func findInterruptedRecover(dir string) int {
	log, err := os.Stat(filepath.Join(dir, LogFileName))
	for n := 1; err == nil; n++ {
		var kept os.FileInfo
		kept, err = os.Stat(filepath.Join(dir, damagedFileName(LogFileName, n)))
		if err == nil && os.SameFile(log, kept) {
			return n
		}
	}
	return 0
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// linkOrCopy gives the file at path the second name as, or copies it if the file system has no hard
// links. It does nothing if the file does not exist.
func linkOrCopy(path, as string) error {
	err := os.Link(path, as)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(copyFile(path, as), syncFile(as))
}
