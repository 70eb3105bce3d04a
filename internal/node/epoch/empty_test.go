package epoch

import (
	"crypto/sha256"
	"fmt"
	"testing"
)

// The first state of an empty cell never changes, because initial members of different releases each build it.
func TestEmptyFirstStateIsFixed(t *testing.T) {
	first, err := BeginEmpty("test", 1_800_000_000_000)
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.New()
	if err := first.Write(sum); err != nil {
		t.Fatal(err)
	}
	if got, want := fmt.Sprintf("index %d, term %d, %.8x", first.Index, first.Term, sum.Sum(nil)), "index 1, term 1, 3aa5b48e902ff3ba"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
