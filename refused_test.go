package chubby

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby/internal/test/memnet"
)

// A call that the member refuses leaves no place of its session taken.
func TestRefusedCallsUseUpNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := memnet.New()
		n, err := Open(Options{ID: "n0", Listen: "n0:1", Network: net.Host("n0")})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		c, err := Dial(t.Context(), DialOptions{Addrs: []string{"n0:1"}, Network: net.Host("client"), Insecure: true})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.terms.limits.Depth = 100 // the Client's own check would be the first
		var wg sync.WaitGroup
		for range 11 {
			for range 100 {
				wg.Go(func() {
					if _, err := c.Set(t.Context(), strings.Repeat("/a", 40), nil); !errors.Is(err, ErrBadPath) || errors.Is(err, ErrUncertain) {
						t.Errorf("got %v, want ErrBadPath", err)
					}
				})
			}
			wg.Wait()
		}
		if _, err := c.Set(t.Context(), "/a", nil); err != nil {
			t.Error(err)
		}
	})
}
