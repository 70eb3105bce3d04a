package chubbycmd

import (
	"fmt"
	"testing"
)

// When chubby acl changes a directory's permissions, keys in it that predate access control get the
// new permissions too, because those keys have no permissions of their own.
func TestACLOfDirectoryAppliesToOlderKeys(t *testing.T) {
	// A key created after access control was turned on has its own lists, and changes only with -r.
	useCell(t)
	runScript(t, []scriptLine{
		{"set /old/first 1", 0, ""},
		{"acl --turn-on", 0, ""},
		{"acl /acl/ops --add alice", 0, ""},
		{"acl /acl/dev --add client", 0, ""},
	})
	for _, c := range []struct {
		dir, kept string
		code      int // exit code of a write below dir, after only dir itself was restricted
	}{
		{"/old", "1 of 37 entries below /old keep lists of their own; to change them too, add -r", 5},
		{"/young", "36 of 36 entries below /young keep", 0},
	} {
		dir := c.dir
		for i := range aclUpdateConcurrency + 1 {
			runScript(t, []scriptLine{{fmt.Sprintf("set %s/%d 1", dir, i), 0, ""}})
		}
		runScript(t, []scriptLine{
			{"set " + dir + "/sub/file 1", 0, ""},
			{"set " + dir + "/sub/own 1", 0, ""},
			{"acl " + dir + "/sub/own --read dev", 0, ""},

			{"acl " + dir + " --write ops", 0, c.kept},
			{"set " + dir + "/new 1", 5, ""},
			{"set " + dir + "/9 2", c.code, ""},
			{"set " + dir + "/sub/file 2", c.code, ""},
			{"set " + dir + "/sub/own 2", 0, ""},

			{"acl -r " + dir + " --write ops", 0, ""},
			{"set " + dir + "/9 3", 5, ""},
			{"set " + dir + "/sub/file 3", 5, ""},
			{"acl " + dir + "/sub/own --json", 0, `"read":"dev","write":"ops"`},

			// The caller gives up its permission to list the tree, and then takes it back.
			{"acl -r " + dir + " --read ops", 0, ""},
			{"get " + dir + "/sub/own", 5, ""},
			{"acl -r " + dir + " --write dev", 5, "1 other entries have the new lists"},
			{"acl -r " + dir + " --read dev --write dev", 0, ""},
			{"set " + dir + "/sub/file 4", 0, ""},
			{"get " + dir + "/sub/file", 0, "4"},
		})
	}
	runScript(t, []scriptLine{
		{"acl /none --write ops", 1, "not found"},
		{"acl -r /none --write ops", 1, "not found"},
		{"acl -r /old/ --write ops", 2, "is a shell variable unset?"},
		{"acl -r /old", 2, "-r works only"},
		{"acl /old --write ops --write dev", 2, "one list"},
		{"acl /old --write /acl/", 2, "is missing"},
	})
}

// Restricting who may read a key prefix, such as /secret, also protects keys that were stored under
// that prefix before access control was turned on.
func TestDenyingDirectoryReadProtectsOlderFiles(t *testing.T) {
	useCell(t)
	runScript(t, []scriptLine{
		{"set /secret/keys/db value", 0, ""},
		{"acl --turn-on", 0, ""},
		{"acl /acl/ops --add alice", 0, ""},
		{"acl /secret --read ops", 0, "0 of 2 entries below /secret keep lists of their own"},
		{"get /secret/keys/db", 5, ""},
		{"acl /secret --read everybody", 0, "could not be seen"},
		{"get /secret/keys/db", 0, "value"},
	})
}

// A stored access control list, which has one name per line, can be edited whether its lines end in
// LF, CRLF or CR.
func TestACLEditAcceptsAnyLineEnding(t *testing.T) {
	for _, end := range []string{"\n", "\r\n", "\r"} {
		got, err := applyListEdits([]byte("# ops"+end+"alice"+end+"bob"+end), []string{"carol"}, []string{"bob"})
		if want := "# ops\nalice\ncarol\n"; string(got) != want || err != nil {
			t.Errorf("lines that end with %q: %q, %v; want %q", end, got, err, want)
		}
	}
}

// chubby acl applies every name in repeated or comma-separated --add and --remove flags.
func TestACLAppliesEveryAddAndRemove(t *testing.T) {
	useCell(t)
	runScript(t, []scriptLine{
		{"acl --turn-on", 0, ""},
		{"acl /acl/ops --add alice,bob --add carol --add dave", 0, ""},
		{"acl /acl/ops --remove alice --remove bob", 0, ""},
		{"acl /acl/ops --remove Carol", 0, `"Carol" is not on /acl/ops`},
		{"get /acl/ops --json", 0, `"value":"carol\ndave\n"`},
		{"acl /acl/ops --remove carol,dave --add dave,erin", 0, ""},
		{"get /acl/ops --json", 0, `"value":"dave\nerin\n"`},
		{"acl /acl/everybody --add client", 0, ""},
		{"acl /acl/everybody --remove *", 0, ""},
		{"set /a 1", 0, ""},
	})
}
