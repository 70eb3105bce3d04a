package storage

import (
	"os"
	"path/filepath"
)

// HasNode reports whether a node has been opened or restored in dir. It does not open the store.
func HasNode(dir string) bool {
	if dir == "" {
		return false
	}
	_, err := os.Stat(filepath.Join(dir, LogFileName))
	return err == nil
}
