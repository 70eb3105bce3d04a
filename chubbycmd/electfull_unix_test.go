//go:build unix

package chubbycmd

import (
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// chubby elect runs its program in a cell that has reached its quota.
func TestElectLeadsAtQuota(t *testing.T) {
	t.Parallel()
	e := newElectors(t)
	e.operated = operate(t, 1, false, listenAnywhere, func(o *chubby.Options) {
		o.Limits.TotalBytes, o.SessionLease = 1000, time.Minute
	})
	node := e.nodes["a"]
	l, err := node.Campaign(t.Context(), electorsPath, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := node.Set(t.Context(), "/data", make([]byte, 1000)); err != nil {
		t.Fatal(err)
	}
	if err := l.Resign(t.Context()); err != nil {
		t.Fatal(err)
	}
	e.start("a", false)
	e.expect("a begins")
}
