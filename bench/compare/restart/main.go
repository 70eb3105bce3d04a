// Restart measures how long embedded etcd takes to restart after many writes to a few keys, for
// comparison with bench/aged. See the README there.
//
// Usage, from the root of the repository:
//
//	go -C bench/compare run ./restart [-writes 318000] [-rounds 3] [-compact] [-dir path]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/chubbygo/chubby/bench/internal/child"
)

const callers = 64

func main() {
	dir := flag.String("dir", "", "keep the cluster in this directory, and continue with the cluster that is there")
	writes := flag.Int64("writes", 318_000, "writes that age the cluster; 0 measures a new cluster")
	rounds := flag.Int("rounds", 3, "how often each restart is measured")
	compact := flag.Bool("compact", false, "compact the history of the keys first, which etcd does not do by default")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, *dir, *writes, *rounds, *compact); err != nil {
		fmt.Fprintln(os.Stderr, "restart:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, dir string, writes int64, rounds int, compact bool) (err error) {
	if dir == "" {
		if dir, err = os.MkdirTemp("", "chubby-restart-"); err != nil {
			return err
		}
		defer os.RemoveAll(dir)
	}
	c := &cluster{dir: dir}
	if c.addrs, err = loadAddrs(dir, len(c.members)); err != nil {
		return err
	}
	defer c.stop(0, 1, 2)
	if err := c.start(ctx, 0, 1, 2); err != nil {
		return err
	}
	if err := c.age(ctx, writes, compact); err != nil {
		return err
	}
	for _, name := range []string{"one restarts", "all restart"} {
		var times []time.Duration
		for range rounds {
			members := []int{0, 1, 2}
			if name == "one restarts" {
				members = []int{(c.leader() + 1) % len(c.members)}
			}
			c.stop(members...)
			began := time.Now()
			if err := c.start(ctx, members...); err != nil {
				return err
			}
			times = append(times, time.Since(began).Round(10*time.Millisecond))
		}
		slices.Sort(times)
		fmt.Printf("%-12s %v\n", name, times)
	}
	return nil
}

// loadAddrs returns the members' addresses. They are kept in dir, because etcd stores them too.
func loadAddrs(dir string, count int) ([]string, error) {
	path := filepath.Join(dir, "addresses")
	if b, err := os.ReadFile(path); err == nil {
		return strings.Fields(string(b)), nil
	}
	addrs, err := child.FreeAddrs(count)
	return addrs, errors.Join(err, os.MkdirAll(dir, 0o700), os.WriteFile(path, []byte(strings.Join(addrs, "\n")), 0o600))
}

// cluster is three members of etcd with the default configuration in this process, over loopback TCP.
type cluster struct {
	dir     string
	addrs   []string
	members [3]*embed.Etcd // nil while stopped
}

// start opens the given members at the same time, and waits until they are ready.
func (c *cluster) start(ctx context.Context, members ...int) error {
	var wg sync.WaitGroup
	errs := make([]error, len(c.members))
	for _, i := range members {
		wg.Go(func() {
			if c.members[i], errs[i] = embed.StartEtcd(c.config(i)); errs[i] != nil {
				return
			}
			select {
			case <-c.members[i].Server.ReadyNotify():
			case errs[i] = <-c.members[i].Err():
			case <-ctx.Done():
				errs[i] = ctx.Err()
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (c *cluster) config(i int) *embed.Config {
	var peers []string
	for i, addr := range c.addrs {
		peers = append(peers, fmt.Sprintf("n%d=http://%s", i, addr))
	}
	cfg := embed.NewConfig()
	cfg.Name = fmt.Sprint("n", i)
	cfg.Dir = filepath.Join(c.dir, cfg.Name)
	cfg.InitialCluster = strings.Join(peers, ",")
	cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: c.addrs[i]}}
	cfg.AdvertisePeerUrls = cfg.ListenPeerUrls
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = nil, nil // the calls stay in the process
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	return cfg
}

// stop closes the given members at the same time.
func (c *cluster) stop(members ...int) {
	var wg sync.WaitGroup
	for _, i := range members {
		if m := c.members[i]; m != nil {
			wg.Go(m.Close)
			c.members[i] = nil
		}
	}
	wg.Wait()
}

// leader returns the number of the Raft leader, or 0 during an election.
func (c *cluster) leader() int {
	leads := func(m *embed.Etcd) bool { return m.Server.Leader() == m.Server.MemberID() }
	return max(slices.IndexFunc(c.members[:], leads), 0)
}

// age writes to one key for each caller, until the cluster has had so many writes.
func (c *cluster) age(ctx context.Context, writes int64, compact bool) error {
	server := c.members[c.leader()].Server
	var revision atomic.Int64
	revision.Store(server.KV().Rev())
	var wg sync.WaitGroup
	errs := make([]error, callers)
	for i := range callers {
		wg.Go(func() {
			for errs[i] == nil && revision.Add(1) <= writes {
				_, errs[i] = server.Put(ctx, &pb.PutRequest{Key: fmt.Append(nil, "/jobs/", i), Value: []byte("held")})
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil || !compact {
		return err
	}
	_, err := server.Compact(ctx, &pb.CompactionRequest{Revision: server.KV().Rev(), Physical: true})
	return err
}
