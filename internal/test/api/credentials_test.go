package api

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

var printedSecret = []byte("correct horse battery staple, and more")

// wantHiddenSecret prints value, and what it points to, with every verb.
func wantHiddenSecret(t *testing.T, value any) {
	t.Helper()
	values := []any{value}
	if v := reflect.ValueOf(value); v.Kind() == reflect.Pointer {
		values = append(values, v.Elem())
	}
	for _, verb := range strings.Fields("%v %+v %#v %s %q %x %X %d %b %o %O %c %U %t %e %f %g %p %w") {
		// Package fmt falls back to %v for a field that the verb does not suit.
		for _, form := range []string{verb, "%v"} {
			var text string
			switch part := printedSecret[8:13]; form {
			case "%p", "%w":
				continue
			case "%#v":
				text = "0x68, 0x6f, 0x72, 0x73"
			default:
				text = strings.Trim(fmt.Sprintf(form, part), `[]"`)
			}
			for _, v := range values {
				if strings.Contains(fmt.Sprintf(verb, v), text) {
					t.Errorf("%s of a %T shows the secret as %q", verb, value, text)
				}
			}
		}
	}
}

// No verb prints the secret of a node or a remote client, or of anything that they return.
func TestPrintingShowsNoSecret(t *testing.T) {
	var values []any
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1, func(o *chubby.Options) { o.Secret, o.SecondSecret = printedSecret, printedSecret })
		node, ctx := cell.Leader(), t.Context()
		check := func(value any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
			values = append(values, value)
		}
		check(node, nil)
		check(node.Status(), nil)
		check(node.Overview(ctx, ""))
		remote := cell.DialWith(func(o *chubby.DialOptions) {
			o.Secret, o.SecondSecret, o.CacheBytes = printedSecret, printedSecret, 1<<20
		})
		for i, c := range []*chubby.Client{node.Client, remote} {
			path := fmt.Sprint("/", i)
			check(c, nil)
			check(c.Metrics(), nil)
			check(c.CrashStatus(), nil)
			check(c.Members(ctx))
			check(c.Probe(ctx))
			check(c.Session(ctx))
			check(c.OpenHandle(ctx, path+"/handle", chubby.HandleOptions{Write: true, Create: true}))
			check(c.Campaign(ctx, path+"/leader", nil))
			check(c.Watch(ctx, path, chubby.WatchOptions{}), nil)
			lock, err := c.Lock(ctx, path+"/lock")
			check(lock, err)
			check(lock.Context(), nil)
			_, err = c.Get(ctx, "/missing")
			check(err, nil)
		}
	})
	for _, value := range values { // only now, because printing reads fields without their locks
		wantHiddenSecret(t, value)
	}
}

// No verb prints the private key of a node with certificates.
func TestPrintingShowsNoPrivateKey(t *testing.T) {
	var node *chubby.Node
	synctest.Test(t, func(t *testing.T) {
		var err error
		node, err = chubby.Open(chubby.Options{TLS: &tls.Config{
			Certificates: []tls.Certificate{{PrivateKey: printedSecret}}, RootCAs: x509.NewCertPool(),
		}})
		if err != nil {
			t.Fatal(err)
		}
		node.Close()
	})
	if node != nil {
		wantHiddenSecret(t, node)
	}
}
