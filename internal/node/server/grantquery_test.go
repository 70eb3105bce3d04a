package server

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

func (a *alone) Peek(ctx context.Context, q wire.Query, _ uint64) (wire.Answer, time.Duration, error) {
	answer, err := a.Query(ctx, q)
	return answer, 0, err
}

// A client learns nothing about the grants of another principal's session, by either kind of read.
func TestGrantQueryIsRefusedToOtherPrincipal(t *testing.T) {
	inCell(t, func(t *testing.T, a *alone, visit func() *visitor) {
		a.commit(t, openCommand(firstSession), command.Append(nil, &command.Command{
			Kind: command.KindOpenSession, Session: secondSession, Slot: testSlot, Principal: "other", Lease: 12_000,
		}))
		own := wire.Query{Kind: wire.QueryGrant, Session: firstSession, Path: "/"}
		foreign := wire.Query{Kind: wire.QueryGrant, Session: secondSession, Path: "/"}
		key := wire.Query{Kind: wire.QueryEntry, Path: "/"}
		v := visit().attach(t)
		for _, tc := range []struct {
			name    string
			kind    wire.Kind
			payload []byte
			want    error
		}{
			{"query of own grant", wire.KindQuery, wire.Encode(nil, &own), nil},
			{"query of foreign grant", wire.KindQuery, wire.Encode(nil, &foreign), fault.ErrPermission},
			{"peek at key", wire.KindPeek, wire.Encode(nil, &wire.Peek{Query: key}), nil},
			{"peek at foreign grant", wire.KindPeek, wire.Encode(nil, &wire.Peek{Query: foreign}), fault.ErrPermission},
		} {
			if _, err := v.Call(t.Context(), tc.kind, tc.payload); !errors.Is(err, tc.want) {
				t.Errorf("%s: got %v, want %v", tc.name, err, tc.want)
			}
		}
	})
}
