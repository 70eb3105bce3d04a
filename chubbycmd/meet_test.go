package chubbycmd

// What an operator sees of replicas that have a mirror and no Join.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/internal/node/head"
	"github.com/chubbygo/chubby/internal/test/memmirror"
)

// meeting is a fleet without Join.
type meeting struct {
	*fleet
	link *memmirror.Link // of the replicas and the command
}

func withMeeting(t *testing.T, name any, run func(meeting)) {
	t.Run(fmt.Sprint(name), func(t *testing.T) {
		if testing.Short() {
			t.Skip("its cells wait for minutes")
		}
		withFleet(t, func(f *fleet) { run(meeting{f, new(memmirror.Store).NewLink()}) })
	})
}

// replica is the podEdit for a replica without Join. Its heartbeat allows the usual lease.
func (m meeting) replica(p *pod) {
	o := &p.opts
	o.Listen, o.Join, o.Expect = p.host+":1", nil, 0
	o.Mirror, o.HeartbeatTimeout = m.link, 500*time.Millisecond
}

func (m meeting) replicaWithJoin(p *pod) { m.replica(p); asReplica(p) }

func advertisingAt(addr string) podEdit { return func(p *pod) { p.opts.Advertise = addr } }

// viaMirror runs a command that has only CHUBBY_MIRROR.
func (m meeting) viaMirror(args ...string) (code int, output string) {
	var out bytes.Buffer
	c := &invocation{stdin: strings.NewReader(""), stdout: &out, stderr: &out}
	finder := head.FinderOf(m.link)
	c.loadMirror = func() (*head.Finder, error) { return finder, nil }
	m.must(c.parseArgs(append(args, "--insecure")))
	command, run := *c.command, c.command.run
	command.run = func(ctx context.Context, c *invocation) error {
		c.loadCredentials = func() (chubby.DialOptions, error) { return chubby.DialOptions{Network: m.network("operator")}, nil }
		return run(ctx, c)
	}
	c.command = &command
	ctx := m.within(10 * time.Minute)
	return c.reportError(ctx, c.runCommand(ctx)), out.String()
}

func (m meeting) wantViaMirror(code int, line string, phrases ...string) {
	m.t.Helper()
	got, output := m.viaMirror(strings.Fields(line)...)
	if got != code {
		m.t.Errorf("%s exits with %d, want %d: %s", line, got, code, output)
	}
	m.wantAdvice(output, phrases...)
}

var adviceForJoin = regexp.MustCompile(`DNS|Expect|EXPECT|\bJoin\b|two more|Reconnect|chubby (recover|replace|remove)|MTU`)

// wantAdvice is wantPhrases for a text that must have no advice for other kinds of cells.
func (m meeting) wantAdvice(text string, phrases ...string) {
	m.t.Helper()
	if m.wantPhrases(text, phrases...); adviceForJoin.MatchString(text) {
		m.t.Errorf("got advice about %q:\n%s", adviceForJoin.FindString(text), text)
	}
}

func (m meeting) wantNoHarm() {
	m.t.Helper()
	m.await(m.pods...)
	time.Sleep(30 * time.Second)
	if harm := m.harm(); harm != "" || m.alerts() {
		m.t.Errorf("harm %q: %s", harm, m.output(m.pods[0], "doctor"))
	}
}

func (m meeting) leader() *pod {
	return m.pods[slices.IndexFunc(m.pods, func(p *pod) bool { return p.node().Status().Role == chubby.RoleLeader })]
}

func (m meeting) countLogLines(message string) (count int) {
	m.locked(func() { count = strings.Count(m.log.String(), `msg="`+message+`"`) })
	return count
}

// metric returns the sum of a metric's series, or -1 if there is none.
func (p *pod) metric(name string) float64 {
	sum := -1.0
	for _, m := range p.node().Metrics() {
		if m.Name == name {
			sum = max(sum, 0) + m.Value
		}
	}
	return sum
}

// The log, the metrics, the status and all errors of a paused cell name the store, and repairing the store is enough.
func TestPauseNamesStoreEverywhere(t *testing.T) {
	for _, size := range []int{1, 3} {
		withMeeting(t, size, func(m meeting) {
			m.begin(size, m.replica)
			clients := []*chubby.Client{m.pods[0].node().Client}
			for _, o := range []chubby.DialOptions{{Mirror: m.link}, {Addrs: []string{"n1:1"}}} {
				o.Network, o.Insecure = m.network("client"), true
				c, err := chubby.Dial(m.within(time.Minute), o)
				m.must(err)
				defer c.Close()
				clients = append(clients, c)
			}
			wantMetric := func(name string, want float64) {
				m.t.Helper()
				for _, p := range m.pods {
					if got := p.metric(name); got != want {
						m.t.Errorf("%s has %s %v, want %v", p.host, name, got, want)
					}
				}
			}
			wantMetric("chubby_paused", 0)
			wantMetric("chubby_replicas_missing", -1)

			m.link.Down.Store(true)
			time.Sleep(50 * time.Second)
			wantMetric("chubby_paused", 1)
			if got := m.countLogLines("cell paused"); got != size {
				m.t.Errorf("%d nodes have logged the pause, want %d", got, size)
			}
			for range 2 {
				for i, c := range clients {
					_, write := c.Set(m.within(3*time.Second), "/other", nil)
					_, read := c.Get(m.within(3*time.Second), "/key")
					for _, err := range []error{write, read} {
						if !errors.Is(err, chubby.ErrNoQuorum) || !strings.Contains(err.Error(), "mirror's store") {
							m.t.Errorf("client %d: got %v", i, err)
						}
					}
				}
			}
			wantMetric("chubby_member_stalled", 0)
			for _, p := range m.pods {
				for _, text := range []string{m.output(p, "status"), m.output(p, "doctor"), p.page("/"), p.page("/readyz")} {
					m.wantAdvice(text, "the cell has paused", "the store is down", "repair the store")
					if strings.Contains(text, "DEGRADED") || strings.Contains(text, "caught up") {
						m.t.Errorf("the cell seems to work:\n%s", text)
					}
				}
				m.wantPhrases(p.page("/livez"), "ok")
			}
			m.wantViaMirror(exitNo, "status", "UNREACHABLE", "the store is down", "repair the store")
			m.wantViaMirror(exitUnavailable, "get /key", "the store is down")

			m.link.Down.Store(false)
			m.wantNoHarm()
			wantMetric("chubby_paused", 0)
			if got := m.countLogLines("cell resumed"); got != size {
				m.t.Errorf("%d nodes have logged the end, want %d", got, size)
			}
			for _, c := range clients {
				_, err := c.Get(m.within(5*time.Second), "/key")
				m.must(err)
			}
		})
	}
}

// The Raft leader names a session that makes a takeover last for over two minutes, until that session ends.
func TestLongLeaseIsRisk(t *testing.T) {
	for _, c := range []struct {
		size         int
		lease, delay time.Duration
		want         string
	}{
		{1, 100 * time.Second, 0, ""},
		{1, 2 * time.Minute, 0, "has a lease of 2m0s, so if most replicas crash, all keys and locks are unavailable for 2m14s"},
		{3, 100 * time.Second, 0, "has a lease of 1m40s"},
		{3, 0, time.Minute, "has a lock-delay of 1m0s"},
	} {
		withMeeting(t, fmt.Sprint(c.size, "-", c.lease, "-", c.delay), func(m meeting) {
			m.begin(c.size, m.replica)
			s, err := m.pods[0].node().NewSession(m.within(time.Minute), chubby.SessionOptions{Name: `nightly "export"`, Lease: c.lease})
			m.must(err)
			_, err = s.Lock(m.within(time.Minute), "/export", chubby.LockDelay(c.delay))
			m.must(err)
			time.Sleep(15 * time.Second)
			if m.alerts() != (c.want != "") {
				m.t.Fatalf("want the risk %q: %s", c.want, m.output(m.pods[0], "doctor"))
			}
			if c.want != "" {
				_, risks := m.advice()
				m.wantPhrases(risks, "nightly", c.want, "a shorter lease")
				for _, path := range []string{"/", "/status.json"} {
					request, page := httptest.NewRequest("GET", path, nil), httptest.NewRecorder()
					request.Header.Set("Accept", "text/html")
					chubbyhttp.Pages{HideNames: true}.Handler("", m.leader().node()).ServeHTTP(page, request)
					if text := page.Body.String(); !strings.Contains(text, c.want) || strings.Contains(text, "nightly") {
						m.t.Errorf("%s must show the risk without the name:\n%s", path, text)
					}
				}
			}
			m.must(s.Close(m.within(time.Minute)))
			m.wantNoHarm()
		})
	}
}

// Without Join, any number of replicas is healthy, and a dead replica needs no step.
func TestDoctorAcceptsAnyNumberOfReplicas(t *testing.T) {
	withMeeting(t, "", func(m meeting) {
		m.begin(1, m.replica)
		m.wantAdvice(m.output(m.pods[0], "doctor"), "HEALTHY", "if you run one replica, do nothing")
		m.await(m.add(1, m.replica)...)
		m.wantViaMirror(exitDone, "doctor", "HEALTHY", "start one more replica")
		m.await(m.add(1, m.replica)...)
		m.halt(m.pods[2], true)
		time.Sleep(10 * time.Second)
		m.wantViaMirror(exitNo, "doctor", "DEGRADED", "if n3 has exited, wait")
		m.discard(m.pods[2])
		time.Sleep(time.Minute)
		m.wantViaMirror(exitDone, "doctor", "HEALTHY")
		m.wantNoHarm()
	})
}

// doctor reports an address at which no replica is reached while the cell still works, and its fixes help.
func TestDoctorReportsUnreachableAddress(t *testing.T) {
	withMeeting(t, "only replica", func(m meeting) {
		m.begin(1, m.replica, advertisingAt("wrong:1"))
		time.Sleep(30 * time.Second)
		m.wantRisk("Advertise", "wrong:1")
		m.wantAdvice(m.output(m.pods[0], "doctor"), "no other replica could join", "set Advertise")
		m.wantViaMirror(exitNo, "doctor", "a cell renews the mirror, but does not respond from here at wrong:1", "Advertise")
		m.restart(m.pods[0], advertisingAt(""))
		m.add(1, m.replica)
		m.wantNoHarm()
	})
	withMeeting(t, "first replica", func(m meeting) {
		m.begin(1, m.replica)
		m.net.Cut("n2", "n1")
		second := m.add(1, m.replica)[0]
		time.Sleep(30 * time.Second)
		m.wantAdvice(m.output(m.pods[0], "doctor"), "check that they reach n1 at n1:1", "run chubby doctor on one of them")
		m.wantAdvice(m.output(second, "doctor"), "no member responds at the mirror's addresses n1:1", "check the firewall", "Advertise")
		m.net.Heal()
		m.wantNoHarm()
	})
	withMeeting(t, "later replica", func(m meeting) {
		m.begin(1, m.replica)
		second := m.add(1, m.replica, advertisingAt("wrong:1"))[0]
		time.Sleep(40 * time.Second)
		m.wantAdvice(m.output(m.pods[0], "doctor"), "cannot reach n2 at wrong:1", "shuts the others out", "Advertise")
		m.wantAdvice(m.output(second, "doctor"), "wrong:1", "Advertise")
		m.restart(second, advertisingAt(""))
		m.wantNoHarm()
	})
}

// A replaced cell that is cut off is no reason for backups, and joins the next cell when it reaches the store.
func TestDoctorExplainsReplacedCell(t *testing.T) {
	withMeeting(t, "", func(m meeting) {
		own := m.link.Store.NewLink()
		m.begin(1, m.replica, withMirror(own))
		time.Sleep(5 * time.Second)
		own.Down.Store(true)
		m.net.Cut("n2", "n1")
		m.await(m.add(1, m.replica)...)
		_, out, _ := m.runAgainst(m.pods, "", "doctor")
		m.wantAdvice(out, "another cell", "repair its access to the mirror's store")
		own.Down.Store(false)
		m.net.Heal()
		time.Sleep(10 * time.Second)
		m.wantNoHarm()
	})
}

// With CHUBBY_MIRROR, a command waits for a cell until its timeout, and the status says why there is none.
func TestCommandWaitsForCellInMirror(t *testing.T) {
	withMeeting(t, "", func(m meeting) {
		m.wantViaMirror(exitDone, "config", "CHUBBY_MIRROR")
		m.wantViaMirror(exitNo, "status", "UNREACHABLE", "the mirror is empty", "start a replica")
		began := time.Now()
		if m.wantViaMirror(exitUnavailable, "get /key", "the mirror is empty"); time.Since(began) != defaultTimeout {
			m.t.Errorf("get gave up after %v, want %v", time.Since(began), defaultTimeout)
		}
		started := make(chan struct{})
		time.AfterFunc(30*time.Second, func() { m.add(1, m.replica); close(started) })
		m.wantViaMirror(exitDone, "set /key 1 --timeout 1m")
		<-started
		m.wantViaMirror(exitDone, "get --stale /key", "1")
		m.wantViaMirror(exitDone, "status", "HEALTHY")
		m.wantViaMirror(exitUnavailable, "get /key --cell other", `belongs to cell "local"`, "CHUBBY_CELL")

		dump := meeting{m.fleet, new(memmirror.Store).NewLink()}
		dump.link.Store.Restore(m.link.Store.Values())
		dump.wantViaMirror(exitNo, "status", "no cell renews the mirror", "no copy")
		dump.wantViaMirror(exitUnavailable, "set /key 2", "no cell renews the mirror")
		dump.wantViaMirror(exitUnavailable, "get --stale /key", "no cell renews the mirror")

		m.discard(m.pods[0])
		m.wantViaMirror(exitNo, "doctor", "UNREACHABLE", "its last cell has closed", "start a replica")
		m.await(m.add(1, m.replica)...)
		m.halt(m.pods[0], true)
		m.wantViaMirror(exitNo, "status", "UNREACHABLE", "no cell renews the mirror", "start a replica", "takes over in about")
		m.add(1, m.replica)
		m.wantViaMirror(exitDone, "get /key --timeout 1m", "1")
	})
}
