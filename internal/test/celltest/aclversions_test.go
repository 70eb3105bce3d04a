package celltest

import (
	"errors"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// The parsed form of an access control list follows each change at once, ignores a failed Txn, and
// is rebuilt from a snapshot.
func TestParsedACLIsNeverStale(t *testing.T) {
	t.Parallel()
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx, client := within(t, 10*time.Minute), cell.Dial()
		txn := func(ops ...chubby.Op) error {
			_, err := cell.Leader().Txn(ctx, chubby.Txn{Then: ops})
			return err
		}
		fail := func(op chubby.Op) error {
			if txn(op, chubby.OpDelete("/missing")) == nil {
				return errors.New("the Txn has not failed")
			}
			return nil
		}
		setTeam := func(text string) chubby.Op { return chubby.OpSet("/acl/team", []byte(text)) }
		want := func(after string, err error, allowed bool) {
			t.Helper()
			if err != nil {
				t.Fatalf("%s: %v", after, err)
			}
			if _, err = client.Set(ctx, "/secret", nil); allowed && err != nil || !allowed && !errors.Is(err, chubby.ErrPermission) {
				t.Fatalf("after %s: got %v, want the write to be allowed: %v", after, err, allowed)
			}
		}
		_, err := cell.Leader().SetACL(ctx, "/", chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "all"})
		want("the start", errors.Join(err, txn(
			chubby.OpSet("/acl/all", []byte("*")),
			chubby.OpCreate("/secret", nil, chubby.CreateOptions{ACL: chubby.ACLNames{Write: "team"}}),
		)), false)
		want("a grant", txn(setTeam("client\n")), true)
		want("a change of the same length", txn(setTeam("cliemt\n")), false)
		want("two changes at one revision", txn(setTeam("other"), setTeam("\ufeffother, client # both\r\n")), true)
		want("two more", txn(setTeam("client"), setTeam("# client")), false)
		want("a failed grant", fail(setTeam("client")), false)
		want("a grant to everybody", txn(setTeam("other; *")), true)
		want("a failed deletion", fail(chubby.OpDelete("/acl/team")), true)
		for i, node := range cell.Nodes() {
			err := node.Snapshot(ctx)
			cell.Stop(i)
			cell.Restart(i)
			want("a restart from a snapshot", errors.Join(err, cell.Node(i).WaitReady(ctx)), true)
		}
		want("a deletion", txn(chubby.OpDelete("/acl/team")), false)
		want("a file below a directory of that name", txn(chubby.OpSet("/acl/team/x", []byte("client"))), false)
	})
}
