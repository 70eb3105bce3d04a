package s3witness

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/protocol/register"
)

// checkVersions tests whether a register compares the version before it replaces its value, which must
// exist.
//
// It tries to replace the value by itself, once as if there were none and once with a wrong
// version. A sound register refuses both and is not changed, so checkVersions may be called at any time.
// The register must still respond afterwards, because an unreachable one fails both swaps too.
func checkVersions(ctx context.Context, r register.Register) error {
	value, version, err := r.Load(ctx)
	if err != nil {
		return err
	}
	if version == "" {
		return fmt.Errorf("%w (it has lost what was written)", register.ErrUnsafe)
	}
	for _, wrong := range []string{"", wrongVersion(version)} {
		if r.Swap(ctx, wrong, value) == nil {
			return fmt.Errorf("%w (the version was %q, and it took %q for it)", register.ErrUnsafe, version, wrong)
		}
	}
	_, _, err = r.Load(ctx)
	return err
}

// wrongVersion returns a version that looks like v and is not v. It is not 0 either, which to some
// stores means any version.
func wrongVersion(v string) string {
	i := strings.LastIndexFunc(v, func(c rune) bool {
		return '0' <= c && c <= '9' || 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
	})
	switch {
	case i < 0:
		return v + "1"
	case v[i] == '1':
		return v[:i] + "2" + v[i+1:]
	}
	return v[:i] + "1" + v[i+1:]
}

// The check that an external store enforces compare-and-swap uses a wrong but well-formed version,
// so that the store cannot reject the write merely for its format.
func TestWrongVersionDiffersButLooksValid(t *testing.T) {
	for v, want := range map[string]string{"7": "1", "11": "12", `"d41d8f"`: `"d41d81"`, "-": "-1"} {
		if got := wrongVersion(v); got != want {
			t.Errorf("wrongVersion(%q) = %q, want %q", v, got, want)
		}
	}
}
