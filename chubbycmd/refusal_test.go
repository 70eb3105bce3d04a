package chubbycmd

import (
	"context"
	"crypto/x509"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/testca"
)

// newCellWithOperator returns a cell with certificates, whose only operator is alice, and a function
// that gives the command the certificate of a client.
func newCellWithOperator(t *testing.T) (d *distantCell, actAs func(client string)) {
	ca := testca.New(t)
	d = newDistantCell(t, time.Millisecond, time.Second, func(o *chubby.Options) {
		o.Secret, o.TLS, o.Operators = nil, ca.Issue(t, "a"), []string{"alice"}
	})
	return d, func(client string) {
		d.options.Secret, d.options.TLS = nil, ca.IssueFor(t, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, client)
	}
}

// After a refused write, the suggested command shows the lists that have refused it.
func TestHintAfterRefusalShowsListsOfRefusedPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCellWithApps(t)
		d.expect("acl /service/config --write apps", exitDone)
		for _, line := range []string{"set /service/config 2", "rm -r /service"} {
			out := d.expect(line, exitNotPermitted, "run: ")
			_, suggested, _ := strings.Cut(out[strings.LastIndex(out, "run: "):], " acl ")
			d.expect("acl "+suggested, exitDone, "apps")
		}
	})
}

// A refusal suggests no command if the lists do not count, or if that command would be refused too.
func TestRefusalHasNoHintWhereListsDoNotHelp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, actAs := newCellWithOperator(t)
		actAs("alice")
		for _, line := range []string{"acl --turn-on", "set /service/config 1", "acl -r /service --read admins"} {
			d.expect(line, exitDone)
		}
		actAs("bob")
		for _, line := range []string{"evict --session 1", "acl /service/config", "get /service/config", "ls /service"} {
			if out := d.expect(line, exitNotPermitted); strings.Contains(out, "run: ") {
				t.Errorf("chubby %s: %s", line, out)
			}
		}
	})
}

// doctor warns a client that is no operator that no state was verified, and keeps its stdout and exit code.
func TestDoctorWarnsOfUnverifiedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, actAs := newCellWithOperator(t)
		doctor := func(client string) (stdout, stderr string) {
			actAs(client)
			var out strings.Builder
			code, stderr := d.call("doctor", func(ctx context.Context, c *invocation) error {
				c.stdout = &out
				return doctorCommand().run(ctx, c)
			})
			if code != exitDone {
				t.Errorf("%s gets exit code %d:\n%s%s", client, code, &out, stderr)
			}
			return out.String(), stderr
		}
		want, stderr := doctor("alice")
		if stderr != "" {
			t.Errorf("an operator gets the warning %q", stderr)
		}
		stdout, stderr := doctor("bob")
		if stdout != want || !strings.Contains(stderr, "the state of a was not verified") || !strings.Contains(stderr, "Operators") {
			t.Errorf("got %q on stdout and %q on stderr, want %q and a warning", stdout, stderr, want)
		}
	})
}
