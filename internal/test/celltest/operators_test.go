package celltest

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// Goal: with TLS the cell is changed by who has a certificate with which a node could join, and by those whom the options name;
// every client may look. Who is refused is told what to do.
func TestOperators(t *testing.T) {
	t.Parallel()
	ca, pool := newCA(t)
	config := func(name string, usage ...x509.ExtKeyUsage) *tls.Config {
		return &tls.Config{Certificates: []tls.Certificate{ca.issue(t, name, usage...)}, RootCAs: pool}
	}
	n, err := chubby.Open(chubby.Options{ID: "a", Listen: "127.0.0.1:0", TLS: config("a"), Operators: []string{"olga"}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	members, err := n.Members(within(t, time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	addr := members[0].Addr
	for _, who := range []struct {
		name  string
		usage []x509.ExtKeyUsage
		may   bool
	}{
		{"spare", []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}, true},
		{"olga", []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, true},
		{"alice", []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}, false},
	} {
		o := chubby.DialOptions{Addrs: []string{addr}, TLS: config(who.name, who.usage...)}
		c, err := chubby.Dial(within(t, time.Minute), o)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		ctx := within(t, time.Minute)
		if list, err := c.Members(ctx); err != nil || len(list) != 1 {
			t.Errorf("%s: Members: %v, %v", who.name, list, err)
		}
		if list, err := chubby.Probe(ctx, o); err != nil || len(list) != 1 || list[0].Err != nil || list[0].Status.ID != "a" {
			t.Errorf("%s: Probe: %+v, %v", who.name, list, err)
		}
		for call, f := range map[string]func() error{
			"AddVoter":           func() error { return c.AddVoter(ctx, "a", addr) },
			"AddNonvoter":        func() error { return c.AddNonvoter(ctx, "a", addr) },
			"RemoveMember":       func() error { return c.RemoveMember(ctx, "a") },
			"ReplaceMember":      func() error { return c.ReplaceMember(ctx, "a", nil) },
			"TransferLeadership": func() error { return c.TransferLeadership(ctx, "") },
			"CheckMember":        func() error { return c.CheckMember(ctx, "a") },
			"SnapshotMember":     func() error { return c.SnapshotMember(ctx, "a") },
			"EndSession":         func() error { return c.EndSession(ctx, 1) },
			"Backup":             func() error { return c.Backup(ctx, io.Discard) },
		} {
			if err := f(); errors.Is(err, chubby.ErrPermission) == who.may {
				t.Errorf("%s: %s: %v", who.name, call, err)
			} else if !who.may && !strings.Contains(err.Error(), "Options.Operators") {
				t.Errorf("%s: %s is refused without a cure: %v", who.name, call, err)
			}
		}
	}
}
