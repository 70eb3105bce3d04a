package chubbycmd

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// chubby status warns about an election that has had 11 leaders in ten minutes, but still reports
// the cell as healthy.
func TestStatusNamesFlappingElection(t *testing.T) {
	t.Parallel()
	o := operate(t, 1, false, listenAnywhere)
	for range 11 {
		l, err := o.nodes["a"].Campaign(t.Context(), "/my jobs", nil)
		if err == nil {
			err = l.Resign(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	const trouble = "/my jobs has had 11 leaders in the last 10 minutes"
	o.sees(0, "status", "HEALTHY", trouble)
	o.sees(0, "doctor", "HEALTHY", trouble, "leader --candidates '/my jobs'")
}

// The status command names the leader of the application's election.
func TestStatusNamesApplicationLeader(t *testing.T) {
	t.Parallel()
	o := operate(t, 1, false, listenAnywhere, func(o *chubby.Options) { o.SessionLease = time.Minute })
	if _, err := o.nodes["a"].Campaign(t.Context(), "/jobs", nil); err != nil {
		t.Fatal(err)
	}
	o.sees(0, "status", "\nleader ", " a leads /jobs  ", "nobody stands by")
}

// The "chubby leader" command tells the operator which replica leads the application, even if that
// replica has not published its address.
func TestLeaderWithoutValueIsNamedOnStderr(t *testing.T) {
	// Stdout is reserved for the value that the leader publishes, usually an address, so the name
	// goes to stderr.
	t.Parallel()
	o := operate(t, 1, false, listenAnywhere, func(o *chubby.Options) { o.SessionLease = time.Minute })
	if _, err := o.nodes["a"].Campaign(t.Context(), "/jobs", nil); err != nil {
		t.Fatal(err)
	}
	var stdout, stderr strings.Builder
	args := []string{"leader", "/jobs", "--cell", "orders", "--timeout", "1m", "--addrs", o.addrs[0]}
	code := Main(args, strings.NewReader(""), &stdout, &stderr)
	if code != 0 || stdout.String() != "\n" || !strings.Contains(stderr.String(), "a leads /jobs") {
		t.Errorf("got code %d, stdout %q and stderr %q; want 0, an empty line and the leader", code, &stdout, &stderr)
	}
}

// If the application's leader ignores an operator's request to step down, the command-line tool
// suggests "chubby evict", which takes the leadership away by force.
func TestSwitchoverThatTimesOutSuggestsEvict(t *testing.T) {
	t.Parallel()
	o := operate(t, 1, false, listenAnywhere, func(o *chubby.Options) { o.SessionLease = time.Minute })
	var candidates sync.WaitGroup
	t.Cleanup(candidates.Wait)
	for _, name := range []string{"web-1", "web-2"} {
		s, err := o.nodes["a"].NewSession(t.Context(), chubby.SessionOptions{Name: name})
		if err != nil {
			t.Fatal(err)
		}
		candidates.Go(func() {
			_ = s.RunLeader(t.Context(), "/jobs", nil, func(context.Context, *chubby.Leadership) error {
				<-t.Context().Done()
				return nil
			}, chubby.Priority(0))
		})
	}
	// On a busy machine the timeout may come before the leader is asked, so try longer ones.
	var said, list string
	for timeout := 200 * time.Millisecond; timeout < time.Minute; timeout *= 2 {
		said = o.types(anyCode, "switchover", "/jobs", "--timeout", timeout.String())
		list = o.types(anyCode, "leader", "/jobs", "--candidates")
		if strings.Contains(said, " evict /jobs") && (strings.Contains(list, "asked to step down") || strings.Contains(list, "stuck")) {
			return
		}
	}
	t.Errorf("switchover says %q, and the candidates are\n%s", said, list)
}
