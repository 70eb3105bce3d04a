package risk

import (
	"errors"
	"strings"
	"testing"
	"time"
)

const checkInterval = 30 * time.Second

var start = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)

// wantFix checks that risks has only the wanted fix, or none if that fix is not due yet.
func wantFix(t *testing.T, age time.Duration, due bool, want string, risks ...Risk) {
	t.Helper()
	got := ""
	for _, r := range risks {
		got += r.Fix
	}
	if !due {
		want = ""
	}
	if got != want {
		t.Fatalf("after %v: got the fix %q, want %q", age, got, want)
	}
}

// A member reports Dir and Peers from their deadlines on, and not after the cause has ended.
func TestMemberRules(t *testing.T) {
	withDir := func(members, addrs int, absent ...string) Membership {
		return Membership{Members: members, IsVoter: true, HasDisk: true, HasDir: true, OtherAddrs: addrs, AbsentPeers: absent}
	}
	for _, c := range []struct {
		name  string
		facts Membership
		fix   string
		after time.Duration
	}{
		{"a voter in memory", Membership{Members: 2, IsVoter: true}, fixDir, 0},
		{"one node in memory", Membership{Members: 1, IsVoter: true}, "", 0},
		{"a nonvoter in memory", Membership{Members: 4}, "", 0},
		{"AutoReplace or Expect", Membership{Members: 3, IsVoter: true, AutoReplace: true}, "", 0},
		{"a simulated disk", Membership{Members: 3, IsVoter: true, HasDisk: true}, "", 0},
		{"correct Peers", withDir(3, 2), "", 0},
		{"one node with Dir", withDir(1, 0), "", 0},
		{"no other address", withDir(2, 0), fixNoPeer, 0},
		{"one former member of two", withDir(3, 2, "c"), fixFormerPeers, staleAfter},
		{"one former member of three", withDir(3, 3, "c"), "", 0},
		{"two former members of four", withDir(3, 4, "d", "e"), fixFormerPeers, staleAfter},
		{"a pair with a new partner", withDir(2, 1, "b"), fixFormerPeers, staleAfter},
		{"the first node of a restore", withDir(1, 2, "b", "c"), "", 0},
		{"the second node of a restore", withDir(2, 2, "c"), "", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			var h MemberHistory
			for _, began := range []time.Time{start, start.Add(time.Hour)} { // The deadline starts over.
				for age := time.Duration(0); age < 2*staleAfter; age += checkInterval {
					c.facts.Time = began.Add(age)
					h = h.Next(c.facts)
					wantFix(t, age, age >= c.after, c.fix, h.CheckDir(), h.CheckPeers())
				}
				h = h.Next(withDir(3, 2))
				wantFix(t, 2*staleAfter, false, "", h.CheckDir(), h.CheckPeers())
			}
		})
	}
}

const dnsLag = 2 * time.Minute

func healthyPoll(at time.Time) Poll {
	return Poll{Time: at, DNSLag: dnsLag, Expect: 3, Members: 3, Voters: 3, Entries: []string{"a:1", "b:1", "c:1"}}
}

// A replica reports Join and JoinOnly from their deadlines on, and not after the cause has ended.
func TestReplicaRules(t *testing.T) {
	one := []string{"c"}
	changing := func(p *Poll) []string { return []string{p.Time.String()} }
	for _, c := range []struct {
		name  string
		edit  func(*Poll)
		fix   string
		after time.Duration
	}{
		{"healthy", func(*Poll) {}, "", 0},
		{"JoinOnly", func(p *Poll) { p.AllJoinOnly = true }, fixJoinOnly, 0},
		{"JoinOnly on the last voter", func(p *Poll) { p.AllJoinOnly, p.Voters = true, 1 }, "", 0},
		{"JoinOnly prevents a second cell", func(p *Poll) { p.AllJoinOnly, p.Unlisted = true, one }, fixUnlisted, dnsLag},
		{"an unlisted voter", func(p *Poll) { p.Unlisted = one }, fixUnlisted, dnsLag},
		{"a load balancer", func(p *Poll) { p.Unlisted = changing(p) }, fixUnlisted, dnsLag},
		{"a name without addresses", func(p *Poll) { p.Unlisted, p.Dead = one, one }, fixUnlisted, dnsLag},
		{"DNS is down", func(p *Poll) { p.Unlisted, p.Dead, p.DNSDown = one, one, true }, fixUnlisted, staleAfter},
		{"partial responses of DNS", func(p *Poll) { p.Unlisted, p.Entries = one, changing(p) }, "", 0},
		{"a dead entry", func(p *Poll) { p.Dead = one }, fixDead, staleAfter},
		{"pods that come and go", func(p *Poll) { p.Dead = changing(p) }, "", 0},
		{"fewer members than Expect", func(p *Poll) { p.Dead, p.Members = one, 2 }, "", 0},
		{"the last replica", func(p *Poll) { p.Dead, p.Members, p.Expect = one, 1, 1 }, "", 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			var h PollHistory
			for _, began := range []time.Time{start, start.Add(time.Hour)} { // The deadline starts over.
				for age := time.Duration(0); age < 2*staleAfter; age += checkInterval {
					p := healthyPoll(began.Add(age))
					c.edit(&p)
					h = h.Next(p)
					wantFix(t, age, age >= c.after, c.fix, h.CheckJoin(), h.CheckJoinOnly(false))
				}
				h = h.Next(healthyPoll(began.Add(2 * staleAfter)))
				wantFix(t, 2*staleAfter, false, "", h.CheckJoin(), h.CheckJoinOnly(true))
			}
		})
	}
}

// JoinOnly stays reported until Join takes over, and Join stays reported while its entries change.
func TestReportsStayWhileReplicasChange(t *testing.T) {
	var h PollHistory
	for age := time.Duration(0); age < staleAfter; age += checkInterval {
		p := healthyPoll(start.Add(age))
		p.AllJoinOnly, p.Unlisted, p.LookupError = true, []string{"d"}, errors.New("no such host")
		if age > dnsLag {
			p.Entries = []string{age.String()}
		}
		h = h.Next(p)
		wantFix(t, age, age < dnsLag, fixJoinOnly, h.CheckJoinOnly(true))
		wantFix(t, age, age >= dnsLag, fixUnlisted, h.CheckJoin())
	}
	if cause := h.CheckJoin().Cause; !strings.Contains(cause, "(d)") || !strings.Contains(cause, "no such host") {
		t.Errorf("the cause %q lacks the voter or the error of the lookup", cause)
	}
}

// Both fixes for Join begin with a backup, and leave the repair to the manual's procedure.
func TestFixesForJoinBeginWithBackup(t *testing.T) {
	for _, fix := range []string{fixDead, fixUnlisted} {
		if !strings.HasPrefix(fix, "first take a backup") || !strings.Contains(fix, "Reconnect replicas without disks") {
			t.Errorf("got %q, want a backup and then the procedure", fix)
		}
	}
}
