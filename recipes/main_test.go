package recipes_test

import (
	"testing"

	"github.com/chubbygo/chubby/internal/test/shellenv"
	"github.com/chubbygo/chubby/internal/test/slow"
)

func TestMain(m *testing.M) {
	shellenv.Hide()
	slow.CollectGarbageLessOften()
	m.Run()
}
