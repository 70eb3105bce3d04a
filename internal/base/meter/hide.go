package meter

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

const hiddenPrefix = "hidden-"

// HidePath returns a label for a path that is not to be shown. All processes give a path the same
// label, so alerts still work. A label that hides a path is returned as it is.
func HidePath(path string) string {
	if strings.HasPrefix(path, hiddenPrefix) {
		return path
	}
	return hiddenPrefix + HashPath(path)
}

// HashPath returns a short hash of path, which is the same in all processes and releases.
func HashPath(path string) string {
	sum := sha256.Sum256([]byte(path))
	return fmt.Sprintf("%x", sum[:6])
}
