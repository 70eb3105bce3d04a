// Package values has the rules for the names and sizes of a mirror's values, which all stores share.
package values

import (
	"fmt"
	"regexp"
	"strings"
)

const (
	// SuffixBytesMax is the most that [Name] adds to the name of a mirror.
	SuffixBytesMax = 9
	// BytesMax limits a value in every store, because a reader keeps the whole value in memory.
	BytesMax = 256 << 20
)

var namePattern = regexp.MustCompile(`^[a-z]{1,8}$`)

// Name returns the name in the store for one value of a mirror. The value's name has no dot, so two
// mirrors never share a result.
func Name(mirror, value string) (string, error) {
	if !namePattern.MatchString(value) {
		return "", fmt.Errorf("value %q of a mirror: use a name of 1 to 8 small letters", value)
	}
	return mirror + "." + value, nil
}

// CheckMirrorName refuses the name of a value as the name of a mirror. Somebody who copies that name
// from a listing of the store would otherwise get an empty cell beside the saved keys. The
// suffixes of pieces are allowed, because ordinary names such as orders.partners have that form too.
func CheckMirrorName(mirror string) error {
	for _, suffix := range []string{".head", ".copy", ".changes"} {
		if strings.HasSuffix(mirror, suffix) {
			return fmt.Errorf("leave out %q at the end of the name, because the mirror adds such suffixes itself", suffix)
		}
	}
	return nil
}

// CheckSize refuses a value above [BytesMax], which would replace a good value and be unreadable.
func CheckSize(value []byte) error {
	if len(value) > BytesMax {
		return fmt.Errorf("the value has %d bytes, and a mirror holds at most %d MiB; "+
			"store less in the cell, or give its members disks", len(value), BytesMax>>20)
	}
	return nil
}
