package join

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/cure"
	"github.com/chubbygo/chubby/internal/transport"
	"github.com/chubbygo/chubby/internal/transport/mtls"
)

// A node that waits for several causes logs only the first cause to fix, and its status has all of them.
func TestWaitLogsOneCauseWithItsFix(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	const maxBytes = 1000
	absent := fmt.Errorf("%w: dial tcp 10.244.113.207:8900: connect: connection refused", transport.ErrNotSent)
	untrusted := fmt.Errorf("%w: %w", transport.ErrNotSent, mtls.ErrCertified)
	broken := fmt.Errorf("%w: %w", transport.ErrNotSent, io.EOF)
	store := errors.New("cannot read the mirror's store: connection refused; repair the store or the access to it")
	for _, c := range []struct {
		name         string
		errs         []error // of the addresses, in turn
		addrs        int
		joinOnly     bool
		want, absent string
	}{
		{"one address is down", []error{absent}, 1, false, cure.DeadReplica + "; cannot bootstrap", "mirror's store"},
		{"a fleet is down", []error{absent}, 100, false, "and 97 more", "mirror's store"},
		{"a proxy has no node", []error{broken}, 6, false, "put those into Join before you start any replica", "mirror's store"},
		{"all at once", []error{absent, untrusted, broken}, 6, false, cure.Credentials, cure.NoReplica},
		{"JoinOnly and a wrong secret", []error{absent, untrusted, broken}, 6, true, cure.Credentials, "unset JoinOnly"},
		{"JoinOnly and no cell", []error{absent}, 6, true, cure.JoinOnlyReplica, "mirror's store"},
		{"only the store is down", nil, 0, false, store.Error(), "handshake"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := Planner{Cell: "c", ID: "a", Server: "a.x", Expect: 3, Diskless: true, JoinOnly: c.joinOnly, Join: []string{"a:1"}}
			round := map[string]PollResult{"a:1": expects("a.x", nil)}
			for i := range c.addrs {
				addr := fmt.Sprintf("10.244.113.%d:8900", 100+i)
				s.Join, round[addr] = append(s.Join, addr), PollResult{Err: c.errs[i%len(c.errs)]}
			}
			why := s.NextStep(round, 7).Why
			reason := new(testNetwork).open(t, Config{ID: "a"}).explainWait(s, round, why, fmt.Errorf("%w; %w", why, store))
			all, logged := error(reason), MainCause(reason).Error()
			t.Logf("%d bytes of %d: %s", len(logged), len(all.Error()), logged)
			if len(logged) > maxBytes || !strings.Contains(logged, c.want) || strings.Contains(logged, c.absent) {
				t.Errorf("got %d bytes, want at most %d, with %q and without %q", len(logged), maxBytes, c.want, c.absent)
			}
			for _, err := range append(c.errs, store) {
				if !errors.Is(all, err) {
					t.Errorf("the status lacks %q: %v", err, all)
				}
			}
		})
	}
}

// A survivor that waits for addresses logs one cause too, although it has no reason of the rules.
func TestSurvivorLogsOneCause(t *testing.T) {
	reason := waitReason{failed: []addrFailure{{"down", "start it", []string{"a:1"}, nil}, {"broken", "check it", []string{"b:1"}, nil}}}
	if got, want := reason.Error(), "down at a:1; start it; broken at b:1; check it"; got != want {
		t.Errorf("status: got %q, want %q", got, want)
	}
	if got, want := MainCause(reason).Error(), "down at a:1; start it"; got != want {
		t.Errorf("log: got %q, want %q", got, want)
	}
}

// If all members relay the same refusal, the log has it once, and ahead of the members that are down.
func TestWaitLogsRefusalOnce(t *testing.T) {
	errs := addrErrors{fmt.Errorf("a:1: %w", transport.ErrNotSent)}
	for _, id := range "bcdefg" {
		errs = append(errs, fmt.Errorf("%c:1: %w: node n already has data; %s", id, fault.ErrWrongCell, cure.StartEmpty))
	}
	got := waitReason{why: fmt.Errorf("asking to be taken in: %w", errs)}.mainCause()
	if want := "asking to be taken in: " + errs[1].Error() + ", and 6 more"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
