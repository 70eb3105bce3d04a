// Update runs a service of three replicas that find each other through one DNS name, performs
// rolling updates, and measures how long the service has no leader.
//
// Usage, from the root of the repository:
//
//	go run ./bench/update [-updates 20] [-kill] [-v]
//
// The replicas are processes of their own, over TCP on loopback addresses, which requires Linux. An
// update replaces all three as an orchestrator does: a new one is started, and when it is ready an
// old one gets SIGTERM. With -kill, every third old replica gets SIGKILL.
//
// # How two leaders would be noticed
//
// While the context of a leadership lives, the leader reports the time every few milliseconds. It
// reads the clock first and then checks the context, so the leadership was alive at that time. If
// the times of two leaderships overlap, two replicas led at once. If they do not overlap, two
// replicas can have led together for at most the time between two reports. The fencing tokens, in
// the order of these times, must not decrease.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
)

const (
	replicas = 3
	hosts    = 250 // the number of loopback addresses, which replicas take in turn

	// readyTimeout is how long a new replica may take to become a voter. The cell replaces a dead
	// voter only after half a minute.
	readyTimeout = 2 * time.Minute
	// closeTimeout is how long a replica may take to end after SIGTERM. Node.Close takes less.
	closeTimeout = 15 * time.Second
)

func main() {
	if len(os.Args) == 3 && os.Args[1] == replicaArgument {
		exitOnError(runReplica(os.Args[2], os.Stdout))
		return
	}
	updates := flag.Int("updates", 20, "how often all replicas are replaced")
	kill := flag.Bool("kill", false, "end each third replica by SIGKILL")
	verbose := flag.Bool("v", false, "print each leadership")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	exitOnError(run(ctx, *updates, *kill, *verbose, os.Stdout))
}

func exitOnError(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "update:", err)
		os.Exit(1)
	}
}

// service is the driver's record of the replicas.
type service struct {
	dir, port string
	started   int            // the number of replicas started so far
	wg        sync.WaitGroup // the goroutines that wait for stopped replicas to exit

	mu          sync.Mutex
	running     []*replica // the replicas whose addresses the service's name resolves to
	leaderships []leadership
	errs        []error
}

// replica is one process.
type replica struct {
	*child.Process
	host   string
	killed bool
	ready  chan struct{} // closed when the replica has become a voter
}

func run(ctx context.Context, updates int, kill, verbose bool, out io.Writer) (err error) {
	dir, err := os.MkdirTemp("", "chubby-update-")
	if err != nil {
		return err
	}
	s := &service{dir: dir}
	defer func() {
		for _, r := range s.runningReplicas() {
			r.Kill()
		}
		s.wg.Wait()
		if err == nil {
			err = os.RemoveAll(dir)
		} else {
			err = fmt.Errorf("%w; the logs are in %s", err, dir)
		}
	}()
	s.port, err = freePort()
	if err != nil {
		return err
	}
	began := time.Now()
	err = s.runUpdates(ctx, updates, kill)
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Join(append(s.errs, err, printReport(out, began, s.leaderships, verbose))...)
}

// runUpdates starts the replicas within a second of each other, and then replaces them again and
// again.
func (s *service) runUpdates(ctx context.Context, updates int, kill bool) error {
	for range replicas {
		if _, err := s.startReplica(); err != nil {
			return err
		}
		time.Sleep(rand.N(time.Second / replicas))
	}
	old := s.runningReplicas()
	for _, r := range old {
		if err := r.awaitReady(ctx); err != nil {
			return err
		}
	}
	for n := range updates {
		for i := range old {
			fresh, err := s.startReplica()
			if err != nil {
				return err
			}
			if err := fresh.awaitReady(ctx); err != nil {
				return fmt.Errorf("update %d: %w", n+1, err)
			}
			if err := s.stopReplica(old[i], kill && i == n%replicas); err != nil {
				return fmt.Errorf("update %d: %w", n+1, err)
			}
			old[i] = fresh
		}
	}
	time.Sleep(time.Second) // lets the last leader report that it leads
	return nil
}

func (s *service) runningReplicas() []*replica {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.running)
}

// freePort returns a port that is free on the first replica's address. The port is then free on the
// other addresses too, because no other program listens on them.
func freePort() (string, error) {
	l, err := net.Listen("tcp", hostAddress(0)+":0")
	if err != nil {
		return "", err
	}
	defer l.Close()
	_, port, err := net.SplitHostPort(l.Addr().String())
	return port, err
}

func hostAddress(n int) string { return fmt.Sprintf("127.0.0.%d", 2+n%hosts) }

// writeNameFile makes the service's name resolve to the running replicas. The caller holds s.mu.
func (s *service) writeNameFile() error {
	var list []string
	for _, r := range s.running {
		list = append(list, r.host)
	}
	next := filepath.Join(s.dir, "name.next")
	if err := os.WriteFile(next, []byte(strings.Join(list, " ")), 0o600); err != nil {
		return err
	}
	return os.Rename(next, filepath.Join(s.dir, nameFile))
}

// startReplica starts a replica, and adds its address to the service's name.
func (s *service) startReplica() (_ *replica, err error) {
	r := &replica{host: hostAddress(s.started), ready: make(chan struct{})}
	cmd := child.Self(replicaArgument, net.JoinHostPort(r.host, s.port))
	cmd.Dir = s.dir
	r.Process, err = child.Start(cmd, child.Options{
		Log:    filepath.Join(s.dir, fmt.Sprintf("%d.log", s.started)),
		OnLine: func(line string) { s.recordMessage(r, line) },
	})
	if err != nil {
		return nil, err
	}
	s.started++
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running = append(s.running, r)
	return r, s.writeNameFile()
}

// recordMessage records that a replica is ready, or that it leads.
func (s *service) recordMessage(r *replica, line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var m message
	if err := json.Unmarshal([]byte(line), &m); err != nil {
		s.errs = append(s.errs, fmt.Errorf("the replica at %s printed %q: %w", r.host, line, err))
		return
	}
	if m.Lead == "" {
		close(r.ready) // a replica sends this message once
		return
	}
	i := slices.IndexFunc(s.leaderships, func(t leadership) bool { return t.sequencer == m.Lead && t.replica == r })
	if i < 0 {
		i = len(s.leaderships)
		s.leaderships = append(s.leaderships, leadership{sequencer: m.Lead, replica: r, first: m.At})
	}
	s.leaderships[i].last = m.At
}

func (r *replica) awaitReady(ctx context.Context) error {
	t := time.NewTimer(readyTimeout)
	defer t.Stop()
	select {
	case <-r.ready:
		return nil
	case <-r.Done:
		return fmt.Errorf("the replica at %s ended: %v", r.host, r.Wait())
	case <-t.C:
		return fmt.Errorf("the replica at %s is not ready after %v", r.host, readyTimeout)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// stopReplica sends SIGTERM or SIGKILL to a replica. Like an orchestrator, it does not wait for the
// replica to end. The service's name resolves to the replica until the replica has ended.
func (s *service) stopReplica(r *replica, kill bool) error {
	s.mu.Lock()
	r.killed = kill
	s.mu.Unlock()
	sig := os.Signal(syscall.SIGTERM)
	if kill {
		sig = os.Kill
	}
	if err := r.Signal(sig); err != nil {
		return fmt.Errorf("the replica at %s: %w", r.host, err)
	}
	s.wg.Go(func() {
		err := r.WaitOrKill(closeTimeout)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running = slices.DeleteFunc(s.running, func(other *replica) bool { return other == r })
		if err != nil && !kill {
			s.errs = append(s.errs, fmt.Errorf("the replica at %s did not close in good order: %w", r.host, err))
		}
		s.errs = append(s.errs, s.writeNameFile())
	})
	return nil
}
