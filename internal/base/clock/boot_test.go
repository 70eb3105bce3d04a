package clock

import (
	"runtime"
	"testing"
)

// BootID returns the same value on each call, and an empty string on systems other than Linux and
// macOS.
func TestBootIDIsStable(t *testing.T) {
	id := BootID()
	if again := BootID(); again != id {
		t.Errorf("%q, then %q", id, again)
	}
	if runtime.GOOS != "linux" && runtime.GOOS != "darwin" && id != "" {
		t.Errorf("%q, where nobody knows", id)
	}
}
