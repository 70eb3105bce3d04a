//go:build unix

package stores

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	redisfence "github.com/chubbygo/chubby/contrib/redis"
	"github.com/chubbygo/chubby/fence"
)

// tenants is a program that takes a tenant's lock for each job, and keeps no Guard between jobs.
type tenants struct {
	spy
	t           *testing.T
	primary, db *redis.Client
	generation  uint64
}

// startWithoutReplica gives the tenants a and b records that need one replica, and then promotes that replica.
// The program may use the keys that match pattern.
func startWithoutReplica(t *testing.T, pattern string) *tenants {
	primary, replicas := startReplicated(t, 1)
	must(t, primary.Do(t.Context(), "ACL", "SETUSER", "app", "on", ">app", "+@all", "~"+pattern).Err())
	p := &tenants{t: t, primary: primary}
	p.db = redis.NewClient(&redis.Options{Addr: primary.Options().Addr, Username: "app", Password: "app", ReadTimeout: time.Minute})
	t.Cleanup(func() { p.db.Close() })
	p.db.AddHook(p)
	for _, tenant := range []string{"a", "b"} {
		p.awaitAcks(t, 1, func(string) error { return p.work(t.Context(), tenant) })
	}
	promote(t, replicas[0])
	p.awaitInfo("connected_slaves:0")
	return p
}

func (p *tenants) awaitInfo(text string) {
	await(p.t, func(ctx context.Context) error {
		if info := p.primary.Info(ctx, "replication").Val(); !strings.Contains(info, text) {
			return fmt.Errorf("want %s: %s", text, info)
		}
		return nil
	})
}

func (p *tenants) work(ctx context.Context, tenant string) error {
	p.generation++
	_, err := redisfence.New("", "/jobs", "fence:"+tenant).Eval(ctx, p.db, grant(epoch, p.generation), "return 1", nil)
	return err
}

// workBriefly does a job whose context ends with the second WAIT.
func (p *tenants) workBriefly(tenant string) error {
	ctx, cancel := context.WithCancel(p.t.Context())
	defer cancel()
	waits := 0
	p.afterWait = func() {
		if waits++; waits == 2 {
			cancel()
		}
	}
	return p.work(ctx, tenant)
}

func (p *tenants) wantStall(tenant string) {
	p.t.Helper()
	if err := p.workBriefly(tenant); err == nil || !strings.Contains(err.Error(), "only 0 of 1 replicas") {
		p.t.Fatalf("the error is %v, want a missing replica", err)
	}
}

// A new Guard confirms nothing on a former primary, and leaves the time that it has waited in the record.
func TestRedisRecordRemembersReplica(t *testing.T) {
	t.Parallel()
	p := startWithoutReplica(t, "*")
	p.wantStall("a")
	record := p.primary.Get(t.Context(), "fence:a").Val()
	if want := fmt.Sprintf("%020d:%020d:01", epoch, p.generation); len(record) != 62 || record[:44] != want || record[44:48] == "0000" {
		t.Errorf("the record is %s, want %s and a time", record, want)
	}
}

// A call whose deadline is shorter than one WAIT still adds to the time in the record, or such calls would fail forever.
func TestRedisShortCallsCountAsWaiting(t *testing.T) {
	forEachPath(t, func(t *testing.T, wrap func(*redis.Client) redis.UniversalClient) {
		primary, _ := startReplicated(t, 1)
		client := redis.NewClient(&redis.Options{Addr: primary.Options().Addr, Username: "app", Password: "app", ContextTimeoutEnabled: true})
		defer client.Close()
		// Without INFO, nothing but a WAIT can tell how long the replica has been missing.
		must(t, primary.Do(t.Context(), "ACL", "SETUSER", "app", "on", ">app", "+@all", "-info", "~fence").Err())
		must(t, primary.Set(t.Context(), "fence", fmt.Sprintf("%020d:%020d:02%018d", epoch, 1, 0), 0).Err())
		generation := uint64(1)
		await(t, func(ctx context.Context) error { // on a busy machine, the script can miss the deadline
			short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
			defer cancel()
			generation++
			_, err := redisfence.New("", "/jobs", "fence").Eval(short, wrap(client), grant(epoch, generation), "return 1", nil)
			if err == nil {
				t.Fatal("a call is confirmed without the second replica")
			}
			record, getErr := primary.Get(t.Context(), "fence").Result()
			if must(t, getErr); record[44:48] == "0000" {
				return fmt.Errorf("the record %s has no time after: %w", record, err)
			}
			return nil
		})
	})
}

// A process waits once for a missing replica, and not once for each record, even if it may write no other key.
func TestRedisProcessWaitsOnceForMissingReplica(t *testing.T) {
	t.Parallel()
	p := startWithoutReplica(t, "fence:*")
	must(t, p.work(t.Context(), "a"))
	must(t, p.workBriefly("b"))
}

// A process does not wait for a replica that another process has missed long ago, also while its replacement loads.
func TestRedisProcessesShareWaitForMissingReplica(t *testing.T) {
	t.Parallel()
	for _, isReplaced := range []bool{false, true} {
		t.Run(fmt.Sprint("replaced=", isReplaced), func(t *testing.T) {
			t.Parallel()
			p := startWithoutReplica(t, "*")
			if isReplaced {
				must(t, p.primary.Eval(t.Context(), "for i = 1, 5000 do redis.call('SET', 'key' .. i, i) end return 1", nil).Err())
				start(t, "redis-server", "--bind", "127.0.0.1", "--port", freePorts(t, 1)[0], "--replicaof", "127.0.0.1", portOf(p.primary),
					"--key-load-delay", "10000", "--loading-process-events-interval-bytes", "1024")
				p.awaitInfo("state=online,offset=0,")
			}
			p.wantStall("a")
			clocks := p.primary.Keys(t.Context(), "chubby:layout:*").Val()
			if len(clocks) != 1 {
				t.Fatalf("the server has the clocks %q, want one", clocks)
			}
			must(t, p.primary.Expire(t.Context(), clocks[0], 23*time.Hour).Err()) // as if the key were an hour old
			must(t, p.workBriefly("b"))
		})
	}
}

// A new term does without a replica that froze before it began, and a running term does not wait for that one again.
func TestRedisTermSharesWaitForFrozenReplica(t *testing.T) {
	t.Parallel()
	primary, replicas := startReplicated(t, 2)
	p := &tenants{t: t, primary: primary}
	p.db = p.connect(t, primary)
	_, add := redisList(t, p.db).mustLead(t, grant(epoch, 1))
	p.awaitAcks(t, 2, add)
	p.awaitAcks(t, 2, func(string) error { return p.work(t.Context(), "a") })
	freeze(t, replicas[0].Options().Addr)
	await(t, func(ctx context.Context) error {
		if info := primary.Info(ctx, "replication").Val(); !regexp.MustCompile(`lag=([2-9]|\d\d)`).MatchString(info) {
			return fmt.Errorf("no replica is silent: %s", info)
		}
		return nil
	})
	must(t, primary.SetRange(t.Context(), "fence:a", 44, "0500").Err()) // as if calls had waited for 5 s
	// On a busy machine, the other replica can be late too.
	if err := p.work(t.Context(), "a"); err != nil && !strings.Contains(err.Error(), "only 0 of 2") {
		t.Error(err)
	}
	for _, clock := range primary.Keys(t.Context(), "chubby:layout:*").Val() {
		must(t, primary.Expire(t.Context(), clock, 23*time.Hour).Err())
	}
	p.afterWait = func() { t.Error("the term waits again") }
	stepsDown(t, add("unconfirmed"))
}

// The next term of a Guard obeys the record, although the server has as many replicas as the Guard expects.
func TestRedisRecordOverridesGuard(t *testing.T) {
	t.Parallel()
	s, record := new(spy), "{"+t.Name()+"}fence"
	primary, _ := startReplicated(t, 1)
	l := redisList(t, s.connect(t, primary))
	_, add := l.mustLead(t, grant(epoch, 1))
	s.awaitAcks(t, 1, add)
	must(t, primary.SetRange(t.Context(), record, 42, "02").Err()) // as if another holder had seen a second replica
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s.afterWait = cancel
	if _, _, err := l.lead(ctx, grant(epoch, 2)); err == nil || !strings.Contains(err.Error(), "of 2 replicas") {
		t.Errorf("the error is %v, want a missing replica", err)
	}
}

// The wait for a replica begins anew if that replica has returned in the meantime.
func TestRedisWaitsAgainForReplicaThatReturned(t *testing.T) {
	t.Parallel()
	p := startWithoutReplica(t, "*")
	p.wantStall("a")
	for _, clock := range p.primary.Keys(t.Context(), "chubby:layout:*").Val() {
		must(t, p.primary.Expire(t.Context(), clock, 23*time.Hour).Err())
	}
	replica := startRedis(t, "--replicaof", "127.0.0.1", portOf(p.primary))
	p.awaitInfo("state=online")
	promote(t, replica)
	p.awaitInfo("connected_slaves:0")
	p.wantStall("b")
}

// A client that cannot ask Sentinel waits until Sentinel has had the time to demote the server.
func TestRedisWaitsLongerOnWatchedServer(t *testing.T) {
	t.Parallel()
	p := startWithoutReplica(t, "*")
	sentinel := p.primary.Subscribe(t.Context(), "__sentinel__:hello")
	defer sentinel.Close()
	_, err := sentinel.Receive(t.Context())
	must(t, err)
	must(t, p.primary.SetRange(t.Context(), "fence:a", 44, "0500").Err()) // as if calls had waited for 5 s
	p.wantStall("a")
	must(t, p.primary.SetRange(t.Context(), "fence:a", 44, "2000").Err())
	must(t, p.workBriefly("a"))
}

// Programs that know no quorum share a record that has one.
func TestRedisQuorumKeepsOrderOfTokens(t *testing.T) {
	t.Parallel()
	primary, _ := startReplicated(t, 1)
	copied := &RedisFence{Client: primary, Record: "{" + t.Name() + "}fence"}
	testRollingUpdate(t, redisList(t, primary), func(token fence.Sequencer, job string) error {
		_, err := copied.Eval(t.Context(), token, push, []string{"{" + t.Name() + "}jobs"}, job)
		return err
	})
}
