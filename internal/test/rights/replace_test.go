package rights

import (
	"context"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/session"
)

var hiddenNames = chubby.ACLNames{Read: "admins"}

// A writer cannot make other lists apply to a hidden key, and so cannot read the key's next value.
func TestWriterCannotReplaceHiddenKey(t *testing.T) {
	replace := func(ctx context.Context, writer *chubby.Client, path string, names chubby.ACLNames) error {
		return errOf(writer.Txn(ctx, chubby.Txn{Then: []chubby.Op{
			chubby.OpDelete(path), chubby.OpCreate(path, nil, chubby.CreateOptions{ACL: names}),
		}}))
	}
	forEachClient(t, func(t *testing.T, c guardedCell, writer *chubby.Client, _ string) {
		ctx, public := t.Context(), chubby.ACLNames{Read: "everybody"}
		c.createDir("/vault", hiddenNames)
		c.set("/vault/password", "first")
		c.set("/app/password", "first")
		c.setACL("/app/password", hiddenNames)

		wantRefused(t, "other readers", replace(ctx, writer, "/vault/password", public))
		wantRefused(t, "other changers", replace(ctx, writer, "/vault/password", chubby.ACLNames{ChangeACL: "everybody"}))
		wantRefused(t, "Create", errOf(writer.Create(ctx, "/vault/next", nil, chubby.CreateOptions{ACL: public})))
		wantRefused(t, "OpenHandle", errOf(writer.OpenHandle(ctx, "/vault/next", chubby.HandleOptions{Create: true, ACL: public})))
		wantRefused(t, "DeleteTree of the hidden directory", writer.DeleteTree(ctx, "/vault"))
		wantRefused(t, "Delete of the hidden key", writer.Delete(ctx, "/app/password"))
		wantRefused(t, "DeleteTree above the hidden key", writer.DeleteTree(ctx, "/app"))
		for _, path := range []string{"/vault/password", "/vault/next", "/app/password"} {
			c.set(path, "rotated")
			wantRefused(t, "Get of "+path, errOf(writer.Get(ctx, path)))
		}
	})
}

// A writer can still create, renew and delete its own keys in a directory that it may not read.
func TestWriterManagesOwnKeysInHiddenDirectory(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, writer *chubby.Client, _ string) {
		ctx := t.Context()
		c.createDir("/reports", hiddenNames)
		must(t,
			errOf(writer.Txn(ctx, chubby.Txn{Then: []chubby.Op{
				chubby.OpSet("/reports/a/alive", nil), chubby.OpDelete("/reports/a/alive"),
				chubby.OpCreate("/reports/a/alive", nil, chubby.CreateOptions{TTL: time.Minute}),
			}})),
			errOf(writer.Create(ctx, "/reports/a/token", nil, chubby.CreateOptions{ACL: hiddenNames})),
			errOf(writer.Create(ctx, "/reports/a/address", nil, chubby.CreateOptions{Ephemeral: true})),
			writer.Delete(ctx, "/reports/a/address"),
			writer.DeleteTree(ctx, "/reports/a"),
		)
	})
}

// A principal that may read or change the lists can create and delete keys that have other lists.
func TestReaderAndAdministratorMayReplaceLists(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, reader *chubby.Client, principal string) {
		ctx, own := t.Context(), chubby.CreateOptions{ACL: chubby.ACLNames{Read: "own"}}
		c.set("/acl/own", principal)
		must(t,
			errOf(reader.Create(ctx, "/a", nil, own)), reader.Delete(ctx, "/a"),
			errOf(reader.Create(ctx, "/b", nil, own)), c.admin.Delete(ctx, "/b"),
		)
	})
}

// The response to opening a handle for writing has no checksum, from which a short value could be found.
func TestWriterGetsNoChecksum(t *testing.T) {
	forEachClient(t, func(t *testing.T, c guardedCell, writer *chubby.Client, principal string) {
		c.createDir("/vault", hiddenNames)
		c.set("/vault/pin", "1234")
		query := wire.Query{Kind: wire.QueryHandle, Path: "/vault/pin", Write: true, Principal: principal}
		a, err := session.Unwrap.Client(writer).Cell.Query(t.Context(), query)
		if stat := a.Entry.Stat; err != nil || stat.Instance == 0 || stat.Checksum != 0 || stat.Size != 0 {
			t.Errorf("got %+v and %v, want an instance without checksum and size", stat, err)
		}
	})
}
