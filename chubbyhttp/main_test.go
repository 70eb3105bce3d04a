package chubbyhttp

import (
	"testing"

	"github.com/chubbygo/chubby/internal/test/slow"
)

func TestMain(m *testing.M) {
	slow.CollectGarbageLessOften()
	m.Run()
}
