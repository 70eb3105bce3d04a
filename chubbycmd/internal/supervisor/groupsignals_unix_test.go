//go:build unix

package supervisor

import (
	"bufio"
	"errors"
	"os"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// The chubby command-line tool can detect signals sent to a whole process group, which it needs in
// order to avoid signalling a child program a second time.
func TestGroupListenerReportsSignals(t *testing.T) {
	// A listener process in the group prints 0 when it is ready, and then the numeric code of each
	// signal. The listener exits when its stdin is closed.
	cmd := guardCommand([]string{os.Args[0], "guard"}, argGroupListener)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	holder, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	defer holder.Close()
	lines := bufio.NewReader(out)
	want(t, lines, "0")
	for _, s := range []syscall.Signal{syscall.SIGUSR1, syscall.SIGTERM} {
		if err := syscall.Kill(-cmd.Process.Pid, s); err != nil {
			t.Fatal(err)
		}
		want(t, lines, strconv.Itoa(int(s)))
	}
	holder.Close()
	wantEnd(t, lines)
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}

// When a shell signals both the "chubby lock" command and its child program, the forwarding logic
// does not send the child a duplicate of that signal.
func TestSignalIsNotForwardedToAlreadySignalledGroup(t *testing.T) {
	// The command normally forwards signals. A shell signals the whole process group, so a
	// forwarded copy would be a duplicate.
	const s, start = syscall.SIGHUP, time.Hour
	for name, c := range map[string]struct {
		reportAt time.Duration // when the group signal is reported, relative to the first request
		want     [2]bool
	}{
		"report before the order":  {-time.Millisecond, [2]bool{true, false}},
		"report after the order":   {forwardDelay / 2, [2]bool{true, false}},
		"report after the forward": {2 * forwardDelay, [2]bool{false, false}},
		"old report":               {-directSignalWindow, [2]bool{false, false}},
	} {
		r, reported := newSignalRelay(), false
		reportBefore := func(at time.Duration) {
			if !reported && c.reportAt < at {
				reported = true
				r.recordGroupSignal(s, start+c.reportAt)
			}
		}
		var got [2]bool
		// The lock holder asks to forward the signal twice. The second signal, a second later, must
		// be forwarded as usual.
		for i, at := range []time.Duration{0, time.Second} {
			reportBefore(at)
			r.scheduleForward(s, start+at, forwardDelay)
			reportBefore(at + forwardDelay)
			if due, _ := r.nextDue(start + at + forwardDelay); due != s {
				t.Fatalf("%s: signal %d is due, want %d", name, due, s)
			}
			got[i] = r.takeGroupSignal(s, start+at+forwardDelay)
		}
		if got != c.want {
			t.Errorf("%s: the group is left out: got %v, want %v", name, got, c.want)
		}
	}
}
