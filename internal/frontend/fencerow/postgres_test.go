package fencerow

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/chubbygo/chubby/fence"
)

// All three statements take the advisory locks that other releases look for.
func TestLabelKeepsItsFormat(t *testing.T) {
	const name = "local:/a"
	s := fence.Sequencer{Epoch: 0x01020304_85060708, Generation: 0x11121314_95161718}
	want := []string{"10fde4d201020304", "27b168f485060708", "4e57100411121314", "653476b795161718"}
	lock := regexp.MustCompile(`pg_try_advisory_xact_lock_shared\((\d+)\)`)
	for _, statement := range []string{ContinueSQL(name, s), format(tryLockSQL, name, s), format(takeOverSQL, name, s)} {
		var got []string
		for _, match := range lock.FindAllStringSubmatch(statement, -1) {
			key, err := strconv.ParseInt(match[1], 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			got = append(got, fmt.Sprintf("%016x", key))
		}
		if !slices.Equal(got, want) {
			t.Errorf("got the keys %q, want %q, in\n%s", got, want, statement)
		}
	}
}
