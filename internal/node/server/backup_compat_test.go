package server

import (
	"bytes"
	"errors"
	"io"
	"testing"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/node/epoch"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/storage/backup"
)

// A client of an older release gets a backup in a format that it can read, or an error if the data
// needs a newer format.
func TestContractOlderClientGetsBackupItCanRead(t *testing.T) {
	for _, old := range []struct {
		level     uint32
		version   byte // newest snapshot format that the release can read
		knowsTTLs bool
	}{{3, 2, false}, {5, 3, true}} {
		inCellWithClients(t, old.level, func(t *testing.T, a *alone, visit func() *visitor) {
			counted := 0
			a.clients.BackedUp = func() { counted++ }
			v := visit().attach(t)
			session := v.open(t)
			apply := func(c command.Command) {
				t.Helper()
				if r, err := a.ProposeCounted(t.Context(), command.Append(nil, &c), false); err != nil || r.Code != command.OK {
					t.Fatalf("%v: code %d, %v", c.Kind, r.Code, err)
				}
			}
			apply(command.Command{Kind: command.KindRaiseLevel, Term: 1, Level: level.Release})
			apply(command.Command{Kind: command.KindSet, Session: session, Seq: 1, Principal: anonymousPrincipal, Path: "/kept", Data: []byte("x")})
			apply(command.Command{Kind: command.KindCreateFor, Session: session, Seq: 2, Principal: anonymousPrincipal, Path: "/timed", TTL: 60_000})
			apply(command.Command{Kind: command.KindPassTime, Term: 1, Time: 5000, Revision: a.Root().Revision()})

			// If the key with a TTL needs a newer format than the client can read, the member
			// refuses and counts no backup.
			_, err := v.save(t, 1, 0, 1<<20)
			if old.knowsTTLs && (err != nil || counted != 1) || !old.knowsTTLs && (!errors.Is(err, fault.ErrConflict) || counted != 0) {
				t.Errorf("level %d, a file with a TTL: %v; %d backups counted", old.level, err, counted)
			}

			apply(command.Command{Kind: command.KindDelete, Session: session, Seq: 3, Principal: anonymousPrincipal, Path: "/timed"})
			counted = 0
			part, err := v.save(t, 2, 0, 1<<20)
			if err != nil || part.More || counted != 1 {
				t.Fatalf("level %d: %v; %d backups counted", old.level, err, counted)
			}
			snapshot, err := io.ReadAll(backup.NewReader(bytes.NewReader(part.Data)))
			if err != nil {
				t.Fatal(err)
			}
			root, err := state.Read(bytes.NewReader(snapshot))
			if err != nil {
				t.Fatal(err)
			}
			if version := snapshot[len("chubbyST")]; version != old.version || root.Level() != old.level {
				t.Errorf("level %d gets version %d of level %d", old.level, version, root.Level())
			}
			content, err := epoch.Verify(bytes.NewReader(part.Data))
			if err != nil || content.Entries != 1 || content.Revision != a.Root().Revision() || a.Root().Level() != level.Release {
				t.Errorf("level %d: the backup has %+v, %v; the cell has level %d", old.level, content, err, a.Root().Level())
			}
		})
	}
}
