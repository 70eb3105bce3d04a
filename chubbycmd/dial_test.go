package chubbycmd

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Commands that follow changes wait for a quorum if their only address responds and no timeout is given.
func TestWatchCommandsWaitForQuorumAtStart(t *testing.T) {
	for _, tc := range []struct {
		name, line, variable, stdin string
		first, last                 int // the members whose addresses are given; only member 0 runs
		waits                       bool
	}{
		{name: "watch", line: "watch /job", waits: true},
		{name: "leader with --watch", line: "leader --watch /job", waits: true},
		{name: "plain leader", line: "leader /job"},
		{name: "timeout in a flag", line: "watch /job --timeout 10s"},
		{name: "timeout in a variable", line: "leader --watch /job", variable: "10s"},
		{name: "timeout in a file", line: "watch /job --config -", stdin: `{"timeout": "10s"}`},
		{name: "three addresses", line: "watch /job", last: 2},
		{name: "address does not respond", line: "watch /job", first: 1, last: 1},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Setenv("CHUBBY_TIMEOUT", tc.variable)
			synctest.Test(t, func(t *testing.T) {
				cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.HeartbeatTimeout = time.Second })
				var options chubby.DialOptions
				cell.DialWith(func(o *chubby.DialOptions) { options = *o }).Close()
				if _, err := cell.Node(0).Set(t.Context(), "/ready", nil); err != nil {
					t.Fatal(err)
				}
				cell.Crash(1)
				cell.Crash(2)
				cell.Restart(0)

				var out, errs bytes.Buffer
				c := &invocation{stdin: strings.NewReader(tc.stdin), stdout: &out, stderr: &errs}
				addrs := strings.Join(options.Addrs[tc.first:tc.last+1], ",")
				if err := c.parseArgs(append(strings.Fields(tc.line), "--cell", options.Cell, "--addrs", addrs)); err != nil {
					t.Fatal(err)
				}
				run := c.command.run
				c.command.run = func(ctx context.Context, c *invocation) error {
					// The options carry the cell's simulated network.
					c.loadCredentials = func() (chubby.DialOptions, error) { return options, nil }
					return run(ctx, c)
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				result := make(chan error, 1)
				go func() { result <- c.runCommand(ctx) }()
				select {
				case err := <-result:
					if code := c.reportError(ctx, err); tc.waits || code != exitUnavailable {
						t.Errorf("the command has exited with code %d: %v", code, err)
					}
					return
				case <-time.After(defaultTimeout + 5*time.Second):
					if !tc.waits {
						t.Fatal("the command has not given up")
					}
				}
				synctest.Wait()
				if !strings.Contains(errs.String(), "waiting") {
					t.Errorf("stderr has %q, want a notice of the wait", &errs)
				}
				cell.Restart(1)
				if _, err := cell.Node(0).Campaign(ctx, "/job", []byte("blue")); err != nil {
					t.Fatal(err)
				}
				if err := <-result; !strings.Contains(out.String(), "blue") {
					t.Errorf("the command has printed %q (%v), want the value", &out, err)
				}
			})
		})
	}
}
