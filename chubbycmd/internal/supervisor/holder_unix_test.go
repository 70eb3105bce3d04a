//go:build unix

package supervisor

import (
	"os"
	"testing"
	"time"
)

// The holder tells a program's own exit code from a crash of the guard and from a missed deadline.
func TestHolderLearnsWhyGuardExited(t *testing.T) {
	// Not parallel, because the processes of other tests would inherit the pipes of Start.
	for name, c := range map[string]struct {
		script          string
		allowed         time.Duration
		code            int
		failed, expired bool
	}{
		"program exits with 2":  {script: "exit 2", allowed: time.Hour, code: 2},
		"deadline before start": {script: "exit 0", allowed: -second, code: codeFailed, expired: true},
		"guard crashes":         {script: "kill -ABRT $PPID; exec sleep 60", allowed: time.Hour, code: codeFailed, failed: true},
	} {
		t.Run(name, func(t *testing.T) {
			l, err := Start(Options{Guard: []string{os.Args[0], "guard"}, Program: []string{"sh", "-c", c.script}}, c.allowed)
			if err != nil {
				t.Fatal(err)
			}
			if code, err := l.Wait(); code != c.code || (err != nil) != c.failed || l.Expired() != c.expired {
				t.Errorf("got code %d, error %v, expired %v; want %+v", code, err, l.Expired(), c)
			}
		})
	}
}
