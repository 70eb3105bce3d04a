package chubbycmd

import (
	"fmt"
	"testing"

	"github.com/chubbygo/chubby"
)

// After changing the permissions of a large directory, the "chubby acl" command warns that some
// keys inside may still have their own permissions.
func TestACLWithoutRecursionSamplesLargeTree(t *testing.T) {
	// Without -r, a key that has its own access control lists is unaffected. To stay fast, the
	// command looks for such keys only among the first 100.
	client, err := chubby.Dial(t.Context(), chubby.DialOptions{Addrs: []string{useCell(t)}})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var files []chubby.Op
	for i := range 2 * aclSampleEntries {
		files = append(files, chubby.OpSet(fmt.Sprintf("/big/%d/%d", i%2, i), nil))
	}
	if _, err := client.Txn(t.Context(), chubby.Txn{Then: files}); err != nil {
		t.Fatal(err)
	}
	runScript(t, []scriptLine{
		{"acl --turn-on", 0, ""},
		{"acl /acl/ops --add alice", 0, ""},
		{"acl /big --write ops", 0, "0 of the first 100 entries below /big keep lists of their own, and others may"},
		{"set /big/1/199 1", 5, ""},
	})
}
