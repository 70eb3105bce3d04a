package dns

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
)

// Successive dials of a name reach every machine, even if only the family that DNS puts last works.
func TestDualStackDialsReachEveryMachine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, machines := range []int{3, MaxDialAddrs} {
			var v6, v4 []string
			for i := range machines {
				v6, v4 = append(v6, fmt.Sprint("fd00::", i+1)), append(v4, fmt.Sprint("10.0.0.", i+1))
			}
			n := testNames(t, func(context.Context, string) ([]string, error) { return slices.Concat(v6, v4), nil })
			reached := make(map[string]bool)
			for range machines {
				conn, err := n.Dial(t.Context(), "orders:1", func(_ context.Context, addr string) (net.Conn, error) {
					if strings.HasPrefix(addr, "[") {
						return nil, errors.New("refused")
					}
					return closed{addr: addr}, nil
				})
				if err == nil {
					reached[conn.(closed).addr] = true
				}
			}
			if len(reached) != machines {
				t.Errorf("the dials reached %d of %d machines", len(reached), machines)
			}
		}
	})
}

// Successive dials of a name start with each machine, even if a hosts file alternates the families.
func TestDialsRotateIfFamiliesAlternate(t *testing.T) {
	hosts := []string{"10.0.0.1", "fd00::1", "10.0.0.2", "fd00::2"}
	n := new(Resolver)
	for turn, want := range [][]string{
		{"10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"},
		{"10.0.0.2", "10.0.0.1", "fd00::2", "fd00::1"},
	} {
		if got := n.rotateAddrs(hosts); !slices.Equal(got, want) {
			t.Errorf("dial %d: got %v, want %v", turn, got, want)
		}
	}
}
