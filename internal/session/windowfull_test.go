package session

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state/command"
)

// fullWindowCell responds to the first command with WindowFull, to the second with second and
// secondErr, and to all others with success.
type fullWindowCell struct {
	*fakeCell
	second    command.Code
	secondErr error
	proposals int
}

func (c *fullWindowCell) Propose(context.Context, []byte, bool, <-chan struct{}) (command.Result, error) {
	switch c.proposals++; c.proposals {
	case 1:
		return command.Result{Code: command.WindowFull}, nil
	case 2:
		return command.Result{Code: c.second}, c.secondErr
	}
	return command.Result{}, nil
}

// After WindowFull, Send succeeds or returns ErrUncertain, because a lost copy may still find room.
func TestSendIsUncertainAfterWindowFull(t *testing.T) {
	for _, tt := range []struct {
		name               string
		makesRoom, expires bool // what happens while Send waits
		cell               fullWindowCell
		want               error
	}{
		{name: "context ends", want: context.DeadlineExceeded},
		{name: "session ends", expires: true, want: fault.ErrSessionExpired},
		{name: "retry succeeds", makesRoom: true},
		{name: "retry meets overload", makesRoom: true, cell: fullWindowCell{secondErr: fault.ErrOverloaded}},
		{name: "retry fails", makesRoom: true, cell: fullWindowCell{secondErr: fault.ErrNoSpace}, want: fault.ErrNoSpace},
		{name: "retry is too late", makesRoom: true, cell: fullWindowCell{second: command.SessionExpired}, want: fault.ErrSessionExpired},
	} {
		t.Run(tt.name, func(t *testing.T) {
			withFakeCell(t, func(t *testing.T, set *Set, c *fakeCell) {
				tt.cell.fakeCell, set.cfg.Cell = c, &tt.cell
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				s, err := set.Default(ctx)
				if err != nil {
					t.Fatal(err)
				}
				earlier, err := s.takeTicket(ctx, false)
				if err != nil {
					t.Fatal(err)
				}
				time.AfterFunc(time.Second, func() {
					if tt.makesRoom {
						earlier.End(nil)
					}
					if tt.expires {
						s.end(fault.ErrSessionExpired)
					}
				})
				r, err := s.Send(ctx, &command.Command{Kind: command.KindSet, Path: "/a"})
				if tt.want == nil && (err != nil || r.Code != command.OK) {
					t.Errorf("got %v and %v, want success", r.Code, err)
				}
				if tt.want != nil && !(errors.Is(err, tt.want) && errors.Is(err, fault.ErrUncertain)) {
					t.Errorf("got %v, want %v with ErrUncertain", err, tt.want)
				}
			})
		})
	}
}
