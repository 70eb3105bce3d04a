package chubbycmd

import "testing"

// The command-line tool refuses changes to access control lists that would permanently lock out all
// administrators.
func TestACLCannotLockOutAllAdministrators(t *testing.T) {
	useCell(t)
	runScript(t, []scriptLine{
		{"acl --turn-on", 0, ""},
		{"acl /acl/ops --add alice", 0, ""},
		{"rm /acl/admins", 1, "chubby rm -r /acl"},
		{"rm -r acl/admins", 1, "administrators"},
		{"rm /ls/local/acl/admins", 1, "administrators"},
		{"set /acl/admins ''", 1, "keep your own name on it: client"},
		{"set /acl/admins '# client'", 1, "administrators"},
		// Without certificates, no caller can authenticate as alice.
		{"set /acl/admins alice", 1, "administrators"},
		{"acl /ls/local --change ops", 1, "add yourself"},
		{"acl -r / --change ops", 1, "add yourself"},
		{"set /acl/oncall client --ttl 1h", 0, ""},
		{"acl -r / --change oncall", 1, "will be deleted automatically"},
		{"acl /ls/local/acl/admins --remove client", 1, "another administrator"},
		{"set /acl/admins alice,client", 0, ""},

		// An administrator who can no longer read the lists is told how to regain access.
		{"rm /acl/everybody", 0, ""},
		{"acl /acl/everybody --add *", 5, "chubby acl -r /acl --read admins"},
		{"acl -r /acl --read admins", 0, ""},
		{"acl /acl/everybody --add *", 0, ""},

		// A caller who is allowed to recreate the administrators' list may replace or delete it.
		{"acl -r /acl --read everybody --write everybody", 0, ""},
		{"set /acl/admins alice", 0, ""},
		{"rm /acl/admins", 0, ""},
		{"acl /acl/admins --add client", 0, ""},

		// The program that embeds the node (the principal "local") may become the only
		// administrator.
		{"acl -r /acl --write admins", 0, ""},
		{"set /acl/admins local", 0, ""},
	})
}
