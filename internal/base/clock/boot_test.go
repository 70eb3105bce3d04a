package clock

import (
	"runtime"
	"testing"
)

func TestBootID(t *testing.T) {
	id := BootID()
	if again := BootID(); again != id {
		t.Errorf("%q, then %q", id, again)
	}
	if runtime.GOOS != "linux" && runtime.GOOS != "darwin" && id != "" {
		t.Errorf("%q, where nobody knows", id)
	}
}
