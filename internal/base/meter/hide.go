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
	sum := sha256.Sum256([]byte(path))
	return fmt.Sprintf("%s%x", hiddenPrefix, sum[:6])
}
