package chubbycmd

import (
	"fmt"
	"testing"
)

// The lists of a directory change without those below it, or with all of them, whether the
// directory is older than the lists or younger.
func TestListsBelowADirectory(t *testing.T) {
	useCell(t)
	runScript(t, []scriptLine{
		{"set /old/first 1", 0, ""},
		{"acl --turn-on", 0, ""},
		{"acl /acl/ops --add alice", 0, ""},
		{"acl /acl/dev --add client", 0, ""},
	})
	for _, dir := range []string{"/old", "/young"} {
		for i := range aclUpdateConcurrency + 1 {
			runScript(t, []scriptLine{{fmt.Sprintf("set %s/%d 1", dir, i), 0, ""}})
		}
		runScript(t, []scriptLine{
			{"set " + dir + "/sub/file 1", 0, ""},
			{"set " + dir + "/sub/own 1", 0, ""},
			{"acl " + dir + "/sub/own --read dev", 0, ""},

			{"acl " + dir + " --write ops", 0, "add -r"},
			{"set " + dir + "/new 1", 5, ""},
			{"set " + dir + "/9 2", 0, ""},
			{"set " + dir + "/sub/file 2", 0, ""},

			{"acl -r " + dir + " --write ops", 0, ""},
			{"set " + dir + "/9 3", 5, ""},
			{"set " + dir + "/sub/file 3", 5, ""},
			{"acl " + dir + "/sub/own --json", 0, `"read":"dev","write":"ops"`},

			// The caller gives the right to list the tree away, and takes it back.
			{"acl -r " + dir + " --read ops", 0, ""},
			{"get " + dir + "/sub/own", 5, ""},
			{"acl -r " + dir + " --write dev", 5, "1 other entries have the new lists"},
			{"acl -r " + dir + " --read dev --write dev", 0, ""},
			{"set " + dir + "/sub/file 4", 0, ""},
			{"get " + dir + "/sub/file", 0, "4"},
		})
	}
	runScript(t, []scriptLine{
		{"acl -r /none --write ops", 1, "not found"},
		{"acl -r /old/ --write ops", 2, "is a variable not set?"},
		{"acl -r /old", 2, "-r belongs"},
		{"acl /old --write ops --write dev", 2, "one list"},
		{"acl /old --write /acl/", 2, "is missing"},
	})
}

// Each name that is given counts.
func TestEveryNameCounts(t *testing.T) {
	useCell(t)
	runScript(t, []scriptLine{
		{"acl --turn-on", 0, ""},
		{"acl /acl/ops --add alice,bob --add carol --add dave", 0, ""},
		{"acl /acl/ops --remove alice --remove bob", 0, ""},
		{"acl /acl/ops --remove Carol", 0, `"Carol" is not on /acl/ops`},
		{"acl /acl/ops --add erin --remove erin", 2, "leave one of them out"},
		{"get /acl/ops --json", 0, `"value":"carol\ndave\n"`},
		{"acl /acl/everybody --add client", 0, ""},
		{"acl /acl/everybody --remove *", 0, ""},
		{"set /a 1", 0, ""},
	})
}
