package chubbycmd

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/config/credential"
)

// The command reaches a node over TCP through an address file, with the secret in CHUBBY_SECRET.
func TestCommandUsesAddrFileAndSecretVariable(t *testing.T) {
	home, secret := bare(t), credential.NewSecret()
	n, err := chubby.Open(chubby.Options{Listen: "127.0.0.1:0", Secret: []byte(secret)})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if err := n.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	members, err := n.Members(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("CHUBBY_SECRET", secret)
	t.Setenv("CHUBBY_ADDRS", "file:"+write(t, filepath.Join(home, "peers"), members[0].Addr+"\n# EOF\n"))
	if code, _, errs := typed(t, "", "set", "/a", "b"); code != exitDone || errs != "" {
		t.Errorf("exit code %d: %s", code, errs)
	}
}

// For an incomplete address file, doctor names the cause, and does not blame DNS.
func TestDoctorExplainsIncompleteAddrFile(t *testing.T) {
	file := write(t, filepath.Join(bare(t), "peers"), "")
	code, out, errs := typed(t, "", "doctor", "--insecure", "--addrs", "file:"+file)
	says := strings.Join(strings.Fields(out+errs), " ")
	if code == exitDone || !strings.Contains(says, "# EOF") || !strings.Contains(says, "the program that writes it") {
		t.Errorf("exit code %d: %s", code, says)
	}
}
