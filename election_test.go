package chubby

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
)

// A node that has ended because of what RunLeader otherwise waits out, such as a lost majority, ends RunLeader too.
func TestRunLeaderEndsWithNode(t *testing.T) {
	n, err := Open(Options{})
	if err != nil {
		t.Fatal(err)
	}
	led, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- n.RunLeader(context.Background(), "/e", nil, func(ctx context.Context, _ *Leadership) error {
			close(led)
			<-ctx.Done()
			return nil
		})
	}()
	<-led
	n.life.Fail(fmt.Errorf("%w: most members are gone", ErrNoQuorum))
	select {
	case err := <-ended:
		if !errors.Is(err, ErrClosed) || !errors.Is(err, ErrNoQuorum) {
			t.Errorf("RunLeader returned %v", err)
		}
	case <-time.After(30 * time.Second):
		t.Error("it campaigns for ever")
	}
	<-n.Done()
}
