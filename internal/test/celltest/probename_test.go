package celltest

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
)

// Probe gets past a node with other credentials behind a DNS name, near and far. If no node accepts
// it, Probe soon reports the refusal, whatever its deadline.
func TestProbeSkipsRefusingAddressOfName(t *testing.T) {
	t.Parallel()
	const ms = time.Millisecond
	for _, test := range []struct {
		hosts                     string // the addresses of the name
		distance, timeout, atMost time.Duration
		want                      error
	}{
		{"other same", 0, time.Minute, 100 * ms, nil},
		{"plain same", 0, time.Minute, 100 * ms, nil},
		{"other frozen same", 0, time.Minute, 100 * ms, nil},
		{"other same", 100 * ms, time.Minute, 2000 * ms, nil},
		{"other same", 200 * ms, time.Minute, 3000 * ms, nil},
		{"other", 0, time.Minute, 100 * ms, chubby.ErrPermission},
		{"other plain", 0, time.Minute, 100 * ms, chubby.ErrPermission},
		{"other frozen", 0, time.Minute, 1100 * ms, chubby.ErrPermission},
		{"other frozen", 0, 300 * ms, 300 * ms, chubby.ErrPermission},
		{"other frozen", 0, 1000 * ms, 1000 * ms, chubby.ErrPermission},
	} {
		t.Run(fmt.Sprint(test.hosts, " ", test.distance, test.timeout), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				network := memnet.New()
				network.Name("orders", strings.Fields(test.hosts)...)
				network.Distance("operator", test.distance)
				openWithSecrets(t, network, "same", "a")
				openWithSecrets(t, network, "other", "b")
				openOn(t, network, "plain", chubby.Options{})
				frozen, err := network.Host("frozen").Listen(t.Context(), ":1")
				if err != nil {
					t.Fatal(err)
				}
				defer frozen.Close()

				o := chubby.DialOptions{Addrs: []string{"orders:1"}, Network: memnet.Named{Host: network.Host("operator")}}
				o.Secret, _ = secretsOf("a")
				began := time.Now()
				got, err := chubby.Probe(within(t, test.timeout), o)
				if err != nil {
					t.Fatal(err)
				}
				if took := time.Since(began); !errors.Is(got[0].Err, test.want) || took > test.atMost {
					t.Errorf("got %v after %v, want %v within %v", got[0].Err, took, test.want, test.atMost)
				}
			})
		})
	}
}
