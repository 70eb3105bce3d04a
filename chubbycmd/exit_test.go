package chubbycmd

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/config/credential"
)

// When a wrong or missing setting prevents a connection, the error names the setting, and following
// its advice fixes the connection.
func TestConnectionErrorNamesWrongSetting(t *testing.T) {
	dir := bare(t)
	secret, other := credential.NewSecret(), credential.NewSecret()
	file, otherFile := write(t, filepath.Join(dir, "secret"), secret), write(t, filepath.Join(dir, "other"), other)
	open := func(o chubby.Options) string {
		t.Helper()
		o.Listen = "127.0.0.1:0"
		n, err := chubby.Open(o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Close() })
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		return n.Status().Members[0].Addr
	}
	named, secured := open(chubby.Options{Cell: "orders"}), open(chubby.Options{Secret: []byte(secret)})
	for _, c := range []struct {
		args, says string
		cure       string // flags that follow the error's advice
	}{
		{"--addrs " + named, "--cell or CHUBBY_CELL", "--cell orders"},
		{"--addrs " + secured, "give the secret with --secret-file", "--secret-file " + file},
		{"--addrs " + secured + " --secret-file " + otherFile, "which secret is used", "--secret-file " + file},
		// This fix is to omit a flag, so there are no flags to add.
		{"--addrs " + named + " --cell orders --secret-file " + file, "no secret and no certificates", ""},
	} {
		// A node that closes the connection may just be starting, so the command retries until its
		// timeout. Start with a short timeout, and double it until the expected error appears.
		var errs string
		for timeout := 100 * time.Millisecond; !strings.Contains(errs, c.says); timeout *= 2 {
			var code int
			code, _, errs = typed(t, "", strings.Fields("ls / --timeout "+timeout.String()+" "+c.args)...)
			if code == exitDone || timeout > 30*time.Second {
				t.Fatalf("ls %s: %d, want %q\n%s", c.args, code, c.says, errs)
			}
		}
		if c.cure == "" {
			continue
		}
		if code, _, errs := typed(t, "", strings.Fields("ls / --timeout 1m "+c.args+" "+c.cure)...); code != exitDone {
			t.Errorf("ls %s: after what the error says: %d\n%s", c.args, code, errs)
		}
	}
	// On a busy machine the node may miss the doctor's fixed time limit.
	for end := time.Now().Add(time.Minute); ; {
		_, out, _ := typed(t, "", "doctor", "--addrs", named)
		if strings.Contains(out, "export CHUBBY_CELL=orders") {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("the doctor does not tell how the cell is called:\n%s", out)
		}
	}
}
