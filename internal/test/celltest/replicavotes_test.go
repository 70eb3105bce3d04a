package celltest

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// replicaSet is a cell without disks whose replicas find each other by one DNS name. With the
// default AutoReplace, a new replica must run for 10 s (its trial period) before it may vote, and a
// dead member stays listed for 30 s.
type replicaSet struct {
	t       *testing.T
	net     *memnet.Net
	expect  int
	options []func(*chubby.Options)
	hosts   []string // the hosts to which the DNS name resolves
	made    int
	logs    journals
}

type replicaProcess struct {
	*chubby.Node
	id, host string
	hooks    *hook.Hooks
}

func newReplicaSet(t *testing.T, expect int, options ...func(*chubby.Options)) *replicaSet {
	return &replicaSet{t: t, net: memnet.New(), expect: expect, options: options}
}

// runReplicas bootstraps a cell of n replicas and writes the key /kept. Replicas that start later
// must pass the trial period before they vote.
func runReplicas(t *testing.T, n int, options ...func(*chubby.Options)) (*replicaSet, []replicaProcess) {
	t.Helper()
	s := newReplicaSet(t, min(n, 7), options...)
	first := s.start(n)
	s.awaitReady(3*time.Second, first...)
	mustSet(t, first[0].Node, "/kept", "yes")
	time.Sleep(3 * time.Second)
	return s, first
}

func (s *replicaSet) start(n int) (list []replicaProcess) {
	s.t.Helper()
	var hosts []string
	for range n {
		s.made++
		hosts = append(hosts, fmt.Sprintf("r%02d", s.made))
	}
	s.publish(append(s.hosts, hosts...))
	for _, host := range hosts {
		list = append(list, s.open(host, host))
	}
	return list
}

func (s *replicaSet) publish(hosts []string) {
	s.hosts = hosts
	s.net.Name("orders", slices.Clone(hosts)...)
}

func (s *replicaSet) open(id, host string, options ...func(*chubby.Options)) replicaProcess {
	s.t.Helper()
	o := chubby.Options{
		ID:      id,
		Listen:  ":8900",
		Join:    []string{"orders:8900"},
		Expect:  s.expect,
		Network: memnet.Named{Host: s.net.Host(host)},
		Hooks:   &hook.Hooks{},
	}
	s.logs.options(&o)
	for _, change := range slices.Concat(s.options, options) {
		change(&o)
	}
	node, err := chubby.Open(o)
	if err != nil {
		s.t.Fatal(err)
	}
	p := replicaProcess{Node: node, id: o.ID, host: host, hooks: o.Hooks}
	s.t.Cleanup(p.crash)
	return p
}

func (p replicaProcess) crash() {
	p.hooks.Abrupt.Store(true)
	_ = p.Close()
}

// lose crashes replicas together with their machines, so that nothing responds at their addresses.
func (s *replicaSet) lose(lost ...replicaProcess) {
	for _, p := range lost {
		for _, host := range s.hosts {
			s.net.Cut(host, p.host)
			s.net.Cut(p.host, host)
		}
	}
	for _, p := range lost {
		p.crash()
	}
}

func closeReplicas(list ...replicaProcess) {
	var all sync.WaitGroup
	for _, p := range list {
		all.Go(func() { _ = p.Close() })
	}
	all.Wait()
}

// await polls ok until it returns true, and fails the test after the duration most. Unlike
// WaitReady with a deadline, polling does not shorten a replica's trial period.
func (s *replicaSet) await(most time.Duration, what string, ok func() bool) {
	s.t.Helper()
	for end := time.Now().Add(most); !ok(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatalf("after %v: want that %s", most, what)
		}
	}
}

func (s *replicaSet) awaitReady(most time.Duration, list ...replicaProcess) {
	s.t.Helper()
	s.await(most, "the replicas are ready", func() bool { return countReady(list) == len(list) })
}

func countReady(list []replicaProcess) (n int) {
	for _, p := range list {
		if p.Status().Ready {
			n++
		}
	}
	return n
}

func (p replicaProcess) voters() (ids []string) {
	for _, m := range p.Status().Members {
		if m.Voter {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// leaderFirst moves the Raft leader to the front of the list.
func leaderFirst(list []replicaProcess) []replicaProcess {
	i := slices.IndexFunc(list, func(p replicaProcess) bool { return p.Status().Role == chubby.RoleLeader })
	list[0], list[i] = list[i], list[0]
	return list
}

// Adding three replicas that crash 5 s after starting does not cost a healthy three-node cell its
// quorum.
func TestCrashingNewReplicasCannotBreakQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, old := runReplicas(t, 3)
		bad := s.start(3)
		time.Sleep(5 * time.Second)
		// Only one new replica may have a vote so far. The three old replicas are a quorum of four
		// voters, but would not be a quorum of six.
		if got := countReady(bad); got != 1 {
			t.Errorf("%d new replicas are ready, want the one that the cell can do without", got)
		}
		s.lose(bad...)
		s.await(3*time.Second, "only the old replicas vote", func() bool { return len(old[0].voters()) == 3 })
		s.lose(old[2])
		wantGet(t, old[0].Node, "/kept", "yes")
	})
}

// A change of Raft leader neither shortens nor restarts the 10 s that a new replica must run before
// it reports ready.
func TestNewReplicaIsReadyAfterRunningTenSeconds(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	// The wait proves that the replica is stable.
	for _, replicas := range []int{1, 7} {
		synctest.Test(t, func(t *testing.T) {
			s, old := runReplicas(t, replicas)
			next := s.start(1)
			time.Sleep(5 * time.Second)
			if replicas > 1 {
				if err := old[0].TransferLeadership(within(t, time.Minute), ""); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(4 * time.Second)
			if countReady(next) > 0 {
				t.Errorf("beside %d voters, a new replica is ready during its trial", replicas)
			}
			s.awaitReady(2*time.Second, next...)
		})
	}
}

// A healthy new replica becomes a Raft voter in time for WaitReady to succeed, even if the caller
// allows only two seconds.
func TestWaitReadyDeadlineGetsNewReplicaItsVoteSooner(t *testing.T) {
	t.Parallel()
	// A new replica normally has a trial of 10 s before it votes, so that a release that crashes at
	// startup cannot cost the quorum. A deadline within those 10 s ends the trial early, but
	// polling with very short deadlines does not.
	synctest.Test(t, func(t *testing.T) {
		s, _ := runReplicas(t, 1)
		wait := func(p replicaProcess, least, most time.Duration) {
			t.Helper()
			began := time.Now()
			if err := p.WaitReady(within(t, most)); err != nil || time.Since(began) < least || !slices.Contains(p.voters(), p.id) {
				t.Fatalf("within %v: %v after %v, with the voters %v", most, err, time.Since(began), p.voters())
			}
			closeReplicas(p)
		}
		wait(s.start(1)[0], 0, 2*time.Second)
		wait(s.start(1)[0], 3*time.Second, 5*time.Second)
		wait(s.start(1)[0], 10*time.Second, 15*time.Second)
		wait(s.open("few", "few", func(o *chubby.Options) { o.StartAttempts = 4 }), 0, time.Minute)

		polled := s.start(1)[0]
		for range 10 {
			if polled.WaitReady(within(t, 500*time.Millisecond)) == nil {
				t.Fatal("a poll has ended the trial")
			}
		}
	})
}

// A three-node cell keeps its data through a rolling update that repeatedly adds a new replica and
// immediately kills an old replica.
func TestUnreachableVoterLosesVoteToNewReplica(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, old := runReplicas(t, 3)
		var next []replicaProcess
		for _, p := range old {
			next = append(next, s.open("for-"+p.id, "for-"+p.id))
			s.hosts = append(s.hosts, "for-"+p.id)
			s.await(time.Second, "the new replica is a member", func() bool { return next[len(next)-1].Status().LeaderID != "" })
			s.lose(p)
			s.await(4*time.Second, "the lost replica has no vote", func() bool {
				voters := next[len(next)-1].voters()
				return len(voters) == 3 && !slices.Contains(voters, p.id)
			})
		}
		wantGet(t, next[0].Node, "/kept", "yes")
	})
}

// A node that was demoted to a nonvoter for being unreachable becomes a Raft voter again when it
// reconnects.
func TestDemotedVoterVotesAgain(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, old := runReplicas(t, 3)
		joins := func(o *chubby.Options) { o.Expect, o.Advertise = 0, o.ID+":8900" }
		s.awaitReady(2*time.Second,
			s.open("disk", "disk", joins, func(o *chubby.Options) { o.Dir = t.TempDir() }),
			s.open("observer", "observer", joins, func(o *chubby.Options) { o.Nonvoter = true }))
		for _, away := range []string{leaderFirst(old)[1].id, "disk"} {
			leader := leaderFirst(old)[0]
			time.Sleep(time.Second) // the Raft leader logs membership changes once a second
			s.net.Partition([]string{away})
			want := fmt.Sprintf(`level=WARN msg="member lost its vote" member=%s tolerated=1`, away)
			s.await(5*time.Second, "the log says "+want, func() bool { return slices.Contains(s.logs.take(leader.id), want) })
			heir := old[slices.IndexFunc(old, func(p replicaProcess) bool { return p != leader && p.id != away })]
			if err := leader.TransferLeadership(within(t, time.Minute), heir.id); err != nil {
				t.Fatal(err)
			}
			s.net.Heal()
			s.await(10*time.Second, away+" votes again", func() bool { return slices.Contains(heir.voters(), away) })
			if got := heir.voters(); len(got) != 4 {
				t.Errorf("the voters are %v", got)
			}
		}
	})
}

// When eight of ten replicas, including all voters, shut down at once, the two remaining replicas
// become voters and keep the data.
func TestClosingAllVotersPassesVotesToNonvoters(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, blue := runReplicas(t, 7)
		green := s.start(3)
		s.await(2*time.Second, "all are members", func() bool {
			return !slices.ContainsFunc(green, func(p replicaProcess) bool { return p.Status().LeaderID == "" })
		})
		closeReplicas(append(blue, green[0])...)
		s.await(3*time.Second, "the two that stay vote", func() bool { return len(green[1].voters()) == 2 })
		wantGet(t, green[2].Node, "/kept", "yes")
	})
}

// If one of three diskless replicas dies and a second then shuts down cleanly, the cell shrinks to
// the one survivor, which still serves the stored keys.
func TestCloseKeepsDataWhileVoterIsUnreachable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, all := runReplicas(t, 3)
		all = leaderFirst(all)
		s.lose(all[1])
		closeReplicas(all[2])
		wantGet(t, all[0].Node, "/kept", "yes")
	})
}

// A new replica that starts at a crashed replica's address replaces that member within 5 s.
func TestNewReplicaReplacesDeadOneAtSameAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, all := runReplicas(t, 3)
		dead := leaderFirst(all)[1]
		dead.crash()
		next := s.open("next", dead.host)
		s.awaitReady(5*time.Second, next)
		if got := next.Status().Members; len(got) != 3 {
			t.Errorf("the members are %+v", got)
		}
	})
}
