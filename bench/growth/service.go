//go:build unix

package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/ports"
)

const replicaCount = 3

// service is a cell of replicas without disks, each of which is a candidate in every election.
type service struct {
	heartbeat time.Duration
	elections int
	opts      []chubby.LockOption

	replicas []*replica   // the first is a Raft follower, so that all sizes measure the same failover
	leading  atomic.Int64 // the leader functions that run
	failed   chan error   // the first error of a RunLeader that was not stopped
}

type replica struct {
	node      *chubby.Node
	cancel    context.CancelFunc
	campaigns sync.WaitGroup
}

// stop shuts the replica down as a service does on SIGTERM. It may be called again.
func (r *replica) stop() {
	r.cancel()
	r.campaigns.Wait()
	r.node.Close()
}

func (s *service) open(ctx context.Context) error {
	addrs, err := ports.FreeAddrs(replicaCount)
	if err != nil {
		return err
	}
	for i, addr := range addrs {
		node, err := chubby.Open(chubby.Options{
			ID: fmt.Sprint("n", i), Listen: addr, Join: addrs, Expect: replicaCount,
			// All replicas share the processors of one machine. Long timeouts keep the resulting delays
			// from causing failovers of their own.
			HeartbeatTimeout: s.heartbeat, SessionLease: time.Minute,
		})
		if err != nil {
			return err
		}
		s.replicas = append(s.replicas, &replica{node: node, cancel: func() {}})
	}
	for _, r := range s.replicas {
		if err := r.node.WaitReady(ctx); err != nil {
			return err
		}
	}
	if s.replicas[0].node.Status().Role == chubby.RoleLeader {
		s.replicas[0], s.replicas[1] = s.replicas[1], s.replicas[0]
	}
	return nil
}

// start lets the first replica win all elections, and then adds the others as standbys.
func (s *service) start(ctx context.Context, quiet time.Duration) error {
	s.campaign(ctx, s.replicas[0])
	if err := s.awaitLeaders(ctx, 0, 0); err != nil {
		return err
	}
	for _, r := range s.replicas[1:] {
		s.campaign(ctx, r)
	}
	return s.awaitLeaders(ctx, s.elections, quiet)
}

// failOver stops the replica that leads, and waits until each election has a leader and a standby.
func (s *service) failOver(ctx context.Context) error {
	s.replicas[0].stop()
	return s.awaitLeaders(ctx, s.elections, 0)
}

// close stops all replicas at once.
func (s *service) close() {
	var wg sync.WaitGroup
	for _, r := range s.replicas {
		wg.Go(r.stop)
	}
	wg.Wait()
}

func (s *service) campaign(ctx context.Context, r *replica) {
	ctx, r.cancel = context.WithCancel(ctx)
	for i := range s.elections {
		r.campaigns.Go(func() {
			err := r.node.RunLeader(ctx, fmt.Sprintf("/tenants/%d/leader", i), value, s.lead, s.opts...)
			if ctx.Err() == nil {
				select {
				case s.failed <- err:
				default:
				}
			}
		})
	}
}

func (s *service) lead(ctx context.Context, _ *chubby.Leadership) error {
	s.leading.Add(1)
	defer s.leading.Add(-1)
	<-ctx.Done()
	return nil
}

// awaitLeaders waits until each election has a leader, at least so many calls wait in the queues, and
// the cell has had no write for longer than quiet.
func (s *service) awaitLeaders(ctx context.Context, waiters int, quiet time.Duration) error {
	var applied uint64
	var lastWrite time.Time
	for {
		status := s.replicas[1].node.Status()
		if status.AppliedIndex != applied {
			applied, lastWrite = status.AppliedIndex, time.Now()
		} else if int(s.leading.Load()) == s.elections && status.Waiters >= waiters && time.Since(lastWrite) > quiet {
			return nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case err := <-s.failed:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
