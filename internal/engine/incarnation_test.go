package engine

import (
	"errors"
	"os"
	"strings"
	"testing"
)

// The error about a directory of another user tells the way out.
func TestForeignTellsTheWayOut(t *testing.T) {
	err := foreign(&os.PathError{Op: "open", Path: "n", Err: os.ErrPermission})
	if !errors.Is(err, os.ErrPermission) || !strings.Contains(err.Error(), "as the service's user") {
		t.Errorf("%v does not tell the way out", err)
	}
}
