package twins

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/testca"
)

var errStalled = errors.New("the rollout has stalled")

// rolloutPatience limits each wait of the operator.
const rolloutPatience = time.Minute

// A stage is the number of a change's steps that a process has in its options.
type stage int

// A rollingCell is a cell that an operator updates as docs/upgrading.md says.
type rollingCell struct {
	*chubbytest.Cell
	rollout
	t       *testing.T
	ca      *testca.CA
	witness *register
	users   *users
	stages  map[string]stage          // by ID
	options map[string]chubby.Options // by ID, of each node that has ever run
}

func startRollingCell(t *testing.T, r rollout) *rollingCell {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // A bubble must not end before its timers.
	c := &rollingCell{
		rollout: r, t: t, ca: testca.New(t), witness: &register{distance: 10 * lan},
		stages: make(map[string]stage), options: make(map[string]chubby.Options),
	}
	c.Cell = chubbytest.NewCell(t, r.topology.nodes, c.setOptions)
	c.Delay(lan/4, lan/2)
	if err := c.awaitHealthy(); err != nil {
		t.Fatal(err)
	}
	writePause := 200 * time.Millisecond
	if r.quiet {
		writePause = 2 * time.Second
	}
	c.users = startUsers(t, c.Cell, writePause)
	if err := c.users.restartClients(c.makeDialOptions(0)); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *rollingCell) setOptions(o *chubby.Options) {
	setLogger(c.t, o)
	if c.change.certificates {
		o.TLS = c.ca.Issue(c.t, o.ID)
	} else {
		o.Secret = c.change.secret
	}
	if c.topology.diskless {
		o.Expect = c.topology.nodes
	}
	if c.topology.nodes == 2 {
		o.Witness = c.witness
	}
	applyToNode(c.change.steps[:c.stages[o.ID]], o)
	c.options[o.ID] = *o
}

// makeDialOptions stands in for Cell.DialWith, which would end the test if the cell refuses a client.
func (c *rollingCell) makeDialOptions(s stage) chubby.DialOptions {
	first := c.options[nodeID(0)]
	o := chubby.DialOptions{
		Cell: "test", Addrs: []string{"replicas:1"}, Network: memnet.Named{Host: netOf(&first).Host("client")},
		SessionLease: 20 * 200 * time.Millisecond, // 20 times the default HeartbeatTimeout
	}
	if !c.topology.diskless {
		o.Addrs = slices.AppendSeq(slices.Clone(first.Join), maps.Values(first.Peers))
		slices.Sort(o.Addrs)
	}
	if c.change.certificates {
		o.TLS = c.ca.IssueFor(c.t, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, "client")
	} else {
		o.Secret = c.change.secret
	}
	applyToClient(c.change.steps[:s], &o)
	return o
}

// rollOut takes the change's steps in order.
func (c *rollingCell) rollOut() error {
	for i, step := range c.change.steps {
		next := stage(i + 1)
		if next == c.step {
			if err := c.crashHalfway(next); err != nil {
				return err
			}
			if c.undone {
				return c.undoSteps(next)
			}
		}
		if err := c.takeStep(step, next); err != nil {
			return err
		}
	}
	return nil
}

func (c *rollingCell) undoSteps(from stage) error {
	for i, step := range slices.Backward(c.change.steps[:from]) {
		if err := c.takeStep(step, stage(i)); err != nil {
			return err
		}
	}
	return nil
}

// takeStep brings the processes that the step concerns to a stage.
func (c *rollingCell) takeStep(s step, to stage) error {
	if s.clients == nil {
		return c.updateNodes(c.listOutdated(to), to)
	}
	for id := range c.stages { // Their options are the same at both stages.
		c.stages[id] = to
	}
	return c.users.restartClients(c.makeDialOptions(to))
}

func (c *rollingCell) updateNodes(nodes []int, to stage) error {
	for _, i := range nodes {
		if err := c.updateNode(i, to); err != nil {
			return fmt.Errorf("update %s to stage %d: %w", nodeID(i), to, err)
		}
		if err := c.users.awaitWrite(); err != nil {
			return err
		}
	}
	return nil
}

// updateNode restarts a node with a disk, and replaces a replica without one.
func (c *rollingCell) updateNode(i int, to stage) error {
	if !c.topology.diskless {
		c.stages[nodeID(i)] = to
		return c.restartNode(i)
	}
	if err := c.awaitReady(c.addNode(to)); err != nil {
		return err
	}
	c.Stop(i)
	return nil
}

func (c *rollingCell) addNode(s stage) int {
	c.stages[nodeID(len(c.options))] = s
	i := c.Add()
	c.users.campaign(c.Node(i))
	return i
}

func (c *rollingCell) restartNode(i int) error {
	c.Restart(i)
	c.users.campaign(c.Node(i))
	if err := c.awaitReady(i); err != nil {
		return err
	}
	return c.awaitHealthy()
}

// crashHalfway updates some nodes, and crashes one node as soon as the cell says that it tolerates that.
// The cell must work without the node, which then returns with the options that it had.
func (c *rollingCell) crashHalfway(to stage) error {
	if err := c.updateNodes(c.listOutdated(to)[:c.updated], to); err != nil {
		return err
	}
	if err := c.awaitHealthy(); err != nil {
		return err
	}
	victim := c.chooseVictim(to)
	c.crashNode(victim)
	time.Sleep(15 * time.Second) // longer than the default lease, so that the victim's leadership moves
	if err := c.users.awaitWrite(); err != nil {
		return fmt.Errorf("without %s: %w", nodeID(victim), err)
	}
	c.Heal()
	return c.restartNode(victim)
}

func (c *rollingCell) chooseVictim(to stage) int {
	if c.victim == raftLeader {
		return c.Index(c.Leader())
	}
	running := c.listRunning()
	return running[slices.IndexFunc(running, func(i int) bool { return (c.stages[nodeID(i)] == to) == (c.victim == newNode) })]
}

func (c *rollingCell) crashNode(i int) {
	if !c.killed { // A dead machine does not even close its connections.
		c.Partition([]int{i})
	}
	if c.killed || c.options[nodeID(i)].Sync != chubby.SyncAlways { // A power cut would cost such a node its disk.
		c.Kill(i)
	} else {
		c.Crash(i)
	}
}

func (c *rollingCell) listRunning() (nodes []int) {
	for _, n := range c.Nodes() {
		nodes = append(nodes, c.Index(n))
	}
	return nodes
}

// listOutdated returns the running nodes that are at another stage, in the order of their updates.
func (c *rollingCell) listOutdated(to stage) []int {
	var leader, followers []int
	for _, i := range c.listRunning() {
		switch {
		case c.stages[nodeID(i)] == to:
		case c.Node(i).Status().Role == chubby.RoleLeader:
			leader = append(leader, i)
		default:
			followers = append(followers, i)
		}
	}
	if c.leaderFirst {
		return append(leader, followers...)
	}
	return append(followers, leader...)
}

func (c *rollingCell) awaitReady(i int) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), rolloutPatience)
	defer cancel()
	if err := c.Node(i).WaitReady(ctx); err != nil {
		return fmt.Errorf("%w: %w", errStalled, err)
	}
	return nil
}

// awaitHealthy waits until all nodes are ready, and the Raft leader says that one may fail.
func (c *rollingCell) awaitHealthy() error {
	isHealthy := func() bool {
		ready, tolerant := true, false
		for _, n := range c.Nodes() {
			s := n.Status()
			ready, tolerant = ready && s.Ready, tolerant || s.Tolerated > 0
		}
		return ready && tolerant
	}
	if !awaitCondition(isHealthy) {
		return fmt.Errorf("%w: the cell does not become healthy", errStalled)
	}
	return nil
}

func awaitCondition(holds func() bool) bool {
	for deadline := time.Now().Add(rolloutPatience); time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		if holds() {
			return true
		}
	}
	return false
}
