// Package api tests the root package as users see it: bad input, errors, and what is printed. It opens
// only a few nodes, so it takes seconds. Tests of whole cells are in celltest.
package api

import (
	"testing"

	"github.com/chubbygo/chubby/internal/test/shellenv"
)

func TestMain(m *testing.M) {
	shellenv.Hide()
	m.Run()
}
