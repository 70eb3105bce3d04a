package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"k8s.io/client-go/rest"
	ctrl "sigs.k8s.io/controller-runtime"

	"github.com/chubbygo/chubby"
)

const (
	watchdog     = 15 * time.Second // the default duration of controller-runtime's Lease
	pingInterval = 2 * time.Second
	pingTimeout  = 5 * time.Second
)

// reportProgress calls Progress whenever the API server responds, until stop is called. The
// reconciler cannot do that, because it does not run while nothing changes.
//
// The reports continue while the manager shuts down, so that a switchover waits for a slow reconciler.
func reportProgress(l *chubby.Leadership, api rest.Interface) (stop func()) {
	ctx, cancel := context.WithCancel(l.Context())
	var pings sync.WaitGroup
	pings.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(pingInterval):
			}
			if err := ping(ctx, api); err == nil {
				l.Progress()
			} else if ctx.Err() == nil {
				ctrl.Log.Error(err, "the leader cannot report progress")
			}
		}
	})
	return func() {
		cancel()
		pings.Wait()
	}
}

// ping requests /livez, which is cheap, needs no role of its own, and fails if the API server cannot
// reach etcd. /api would not do, because the API server responds to it from memory.
func ping(ctx context.Context, api rest.Interface) error {
	if err := api.Get().AbsPath("/livez").Timeout(pingTimeout).Do(ctx).Error(); err != nil {
		return fmt.Errorf("ping the API server: %w", err)
	}
	return nil
}
