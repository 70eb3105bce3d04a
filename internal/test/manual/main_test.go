// Package manual compares the pages of the manual with the code: their Go blocks, links and names.
package manual

import (
	"os"
	"testing"

	"github.com/chubbygo/chubby/internal/test/shellenv"
)

// TestMain runs the tests in the root of the module, where the paths of the pages begin.
func TestMain(m *testing.M) {
	shellenv.Hide()
	if err := os.Chdir("../../.."); err != nil {
		panic(err)
	}
	m.Run()
}
