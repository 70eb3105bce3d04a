package main

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
)

// remoteStore makes each access to the cell a Call, so that faults can hit it.
type remoteStore struct {
	p      *chubbytest.Process
	client *chubby.Client // outlives the process, as a request in the network does
}

func (s remoteStore) Get(ctx context.Context, path string) (chubby.Entry, error) {
	return chubbytest.Call(ctx, s.p, "get", func() (chubby.Entry, error) { return s.client.Get(context.Background(), path) })
}

func (s remoteStore) Set(ctx context.Context, path string, data []byte, conds ...chubby.Cond) (chubby.Stat, error) {
	return chubbytest.Call(ctx, s.p, "set "+string(data), func() (chubby.Stat, error) {
		return s.client.Set(context.Background(), path, data, conds...)
	})
}

// The shop never gives one number to two orders, and takes orders again after each fault.
func TestOrdersUnderFaults(t *testing.T) {
	t.Setenv("CHUBBYTEST_SEEDS", cmp.Or(os.Getenv("CHUBBYTEST_SEEDS"), "1")) // delete this line to run ten seeds
	chubbytest.Simulate(t, 3, func(t *testing.T, cell *chubbytest.Cell) chubbytest.Service {
		data, customer := cell.Dial(), &http.Client{Transport: cell.Transport(chubbytest.Outside)}
		var requests atomic.Int64
		var given sync.Map
		post := func(ctx context.Context) error {
			request, _ := http.NewRequestWithContext(ctx, "POST", fmt.Sprintf("http://n%d:8080", requests.Add(1)%3), nil)
			response, err := customer.Do(request)
			if err != nil {
				return err
			}
			defer response.Body.Close()
			var number int
			if _, err := fmt.Fscanf(response.Body, "order %d,", &number); err != nil {
				return fmt.Errorf("%s: %w", response.Status, err)
			}
			if _, twice := given.LoadOrStore(number, true); twice {
				t.Errorf("two orders have the number %d", number)
			}
			return nil
		}
		return chubbytest.Service{
			Main: func(ctx context.Context, p *chubbytest.Process) error {
				orders := chubbyhttp.ToLeader(p.Node.Client, election, &shop{store: remoteStore{p, data}})
				orders.Transport = p.Transport()
				return serveOrders(ctx, p.Listen(8080), p.Node, orders)
			},
			Load:  func(ctx context.Context) { _ = post(ctx) },
			Check: post,
		}
	}, func(o *chubby.Options) { o.ReleaseOnCrash, o.SessionLease = true, 2*time.Second })
}
