package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/statemachine"

	"github.com/chubbygo/chubby/bench/internal/child"
)

// dragonboatShard is the one Raft group of this cell.
const dragonboatShard = 1

// dragonboatSystem is one Raft group of dragonboat. It uses the same state machine, mapFSM, as the
// plain hashicorp/raft system. dragonboat forwards proposals and reads to the leader by itself.
type dragonboatSystem struct {
	nodes []*dragonboatNode
}

type dragonboatNode struct {
	host    *dragonboat.NodeHost
	session *client.Session // a no-op session, which all callers share
	fsm     *mapFSM
	relay   relay // carries lock requests to the leader, where the waiters queue
	locks   *lockTable
}

func init() { logger.SetLoggerFactory(func(string) logger.ILogger { return dragonboatLog{} }) }

func openDragonboat(ctx context.Context, dir string) (_ system, err error) {
	s := &dragonboatSystem{}
	defer func() {
		if err != nil {
			err = errors.Join(err, s.Close())
		}
	}()
	addrs, err := child.FreeAddrs(nodes)
	if err != nil {
		return nil, err
	}
	members := make(map[uint64]dragonboat.Target)
	for i, addr := range addrs {
		members[replicaID(i)] = addr
	}
	var relays []*relay
	for i, addr := range addrs {
		n, err := openDragonboatNode(i, addr, filepath.Join(dir, strconv.Itoa(i)), members)
		if n != nil {
			s.nodes = append(s.nodes, n)
			relays = append(relays, &n.relay)
		}
		if err != nil {
			return nil, fmt.Errorf("node %d: %w", i, err)
		}
	}
	if err := connect(ctx, relays); err != nil {
		return nil, err
	}
	return s, awaitLeader(ctx, func(node int) int { return s.nodes[node].leader() })
}

// replicaID returns dragonboat's ID for a node. These IDs start at 1.
func replicaID(node int) uint64 { return uint64(node + 1) }

func openDragonboatNode(i int, addr, dir string, members map[uint64]dragonboat.Target) (*dragonboatNode, error) {
	host, err := dragonboat.NewNodeHost(config.NodeHostConfig{
		NodeHostDir:    dir,
		RaftAddress:    addr,
		RTTMillisecond: 1, // the documented value for round trips below 1 ms
		Expert:         config.ExpertConfig{LogDBFactory: tan.Factory},
	})
	if err != nil {
		return nil, err
	}
	n := &dragonboatNode{host: host, session: host.GetNoOPSession(dragonboatShard), fsm: newMapFSM()}
	n.locks = newLockTable(n.propose)
	if err := host.StartReplica(members, false, func(uint64, uint64) statemachine.IStateMachine {
		return dragonboatFSM{n.fsm}
	}, config.Config{
		ReplicaID:          replicaID(i),
		ShardID:            dragonboatShard,
		CheckQuorum:        true,
		HeartbeatRTT:       100, // heartbeats every 100 ms and elections after 1 s, as in hashicorp/raft
		ElectionRTT:        1000,
		SnapshotEntries:    100_000,
		CompactionOverhead: 10_000,
	}); err != nil {
		return n, err
	}
	return n, n.relay.listen(func(ctx context.Context, kind byte, body []byte) ([]byte, error) {
		return nil, n.locks.handle(ctx, kind, string(body))
	})
}

func (s *dragonboatSystem) Name() string { return "dragonboat" }

func (s *dragonboatSystem) Leader() int {
	for i, n := range s.nodes {
		if n.leader() == i {
			return i
		}
	}
	return -1
}

func (s *dragonboatSystem) Put(ctx context.Context, node int, key, value string) error {
	_, err := s.nodes[node].propose(ctx, command{opSet, key, value})
	return err
}

func (s *dragonboatSystem) Get(ctx context.Context, node int, key string) (string, error) {
	ctx, cancel := withDeadline(ctx)
	defer cancel()
	v, err := s.nodes[node].host.SyncRead(ctx, dragonboatShard, key)
	if err == nil && v == nil {
		err = fmt.Errorf("%s: not found", key)
	}
	if err != nil {
		return "", err
	}
	return v.(string), nil
}

func (s *dragonboatSystem) StaleGet(_ context.Context, node int, key string) (string, error) {
	v, err := s.nodes[node].host.StaleRead(dragonboatShard, key)
	if err != nil || v == nil {
		return "", err
	}
	return v.(string), nil
}

func (s *dragonboatSystem) Watch(ctx context.Context, node int, key string) (func(func(string)) error, error) {
	return s.nodes[node].fsm.watch(ctx, key), nil
}

func (s *dragonboatSystem) NewLocker(_ context.Context, node int) (locker, error) {
	return &mapLocker{request: func(ctx context.Context, kind byte, body []byte) ([]byte, error) {
		n := s.nodes[node]
		return n.relay.request(ctx, n.leader(), kind, body)
	}}, nil
}

func (s *dragonboatSystem) Close() error {
	var errs []error
	for _, n := range s.nodes {
		n.relay.hangUp()
	}
	for _, n := range s.nodes {
		errs = append(errs, n.relay.close())
		n.host.Close()
	}
	return errors.Join(errs...)
}

// leader returns the index of the node that n believes to be the leader, or -1.
func (n *dragonboatNode) leader() int {
	id, _, known, err := n.host.GetLeaderID(dragonboatShard)
	if err != nil || !known {
		return -1
	}
	return int(id) - 1
}

func (n *dragonboatNode) propose(ctx context.Context, c command) (applied bool, err error) {
	ctx, cancel := withDeadline(ctx)
	defer cancel()
	r, err := n.host.SyncPropose(ctx, n.session, c.encode())
	return r.Value != 0, err
}

// withDeadline adds a deadline to ctx if it has none, because dragonboat requires one. The context
// of a measurement already has a deadline.
func withDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, raftTimeout)
}

// dragonboatFSM adapts mapFSM to dragonboat's interface.
type dragonboatFSM struct{ m *mapFSM }

func (f dragonboatFSM) Update(e statemachine.Entry) (statemachine.Result, error) {
	if f.m.execute(e.Cmd) {
		return statemachine.Result{Value: 1}, nil
	}
	return statemachine.Result{}, nil
}

// Lookup returns the value of a key as a string, or nil.
func (f dragonboatFSM) Lookup(key any) (any, error) {
	if v, ok := f.m.get(key.(string)); ok {
		return v, nil
	}
	return nil, nil
}

func (f dragonboatFSM) SaveSnapshot(w io.Writer, _ statemachine.ISnapshotFileCollection, _ <-chan struct{}) error {
	return f.m.write(w)
}

func (f dragonboatFSM) RecoverFromSnapshot(r io.Reader, _ []statemachine.SnapshotFile, _ <-chan struct{}) error {
	return f.m.read(r)
}

func (f dragonboatFSM) Close() error { return nil }

// dragonboatLog discards all messages, like the loggers of the other systems here. Panicf still
// panics.
type dragonboatLog struct{}

func (dragonboatLog) SetLevel(logger.LogLevel)       {}
func (dragonboatLog) Debugf(string, ...any)          {}
func (dragonboatLog) Infof(string, ...any)           {}
func (dragonboatLog) Warningf(string, ...any)        {}
func (dragonboatLog) Errorf(string, ...any)          {}
func (dragonboatLog) Panicf(format string, a ...any) { panic(fmt.Sprintf(format, a...)) }
