package chubbycmd

import (
	"bytes"
	"context"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
)

// spiedNetwork calls onWrite before each write to a connection that it has dialed.
type spiedNetwork struct {
	chubby.Network
	onWrite func([]byte)
}

func (n spiedNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &spiedConn{conn, n.onWrite}, nil
}

type spiedConn struct {
	net.Conn
	onWrite func([]byte)
}

func (c *spiedConn) Write(p []byte) (int, error) {
	c.onWrite(p)
	return c.Conn.Write(p)
}

// A write that exits with code 4 can land after a check and a retry, unless every attempt has the
// condition that the hint advises.
func TestConditionStopsLateWrite(t *testing.T) {
	for _, c := range []struct {
		name         string
		exists       bool
		first, retry string // the conditions of the two attempts; G stands for the file's generation
		deleted      bool   // the next writer deletes the file instead of writing it
		lands        bool
	}{
		{name: "no condition", exists: true, lands: true},
		{name: "condition only on the retry", exists: true, retry: "--if-generation G", lands: true},
		{name: "same generation", exists: true, first: "--if-generation G", retry: "--if-generation G"},
		{name: "same generation, deleted", exists: true, first: "--if-generation G", retry: "--if-generation G", deleted: true},
		{name: "absent", first: "--if-absent", retry: "--if-absent"},
		{name: "absent, deleted", first: "--if-absent", retry: "--if-absent", deleted: true, lands: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newDistantCell(t, time.Millisecond, time.Second, func(o *chubby.Options) { o.Secret = nil })
				d.options.Secret = nil
				generation := ""
				if c.exists {
					d.expect("set /k old", exitDone)
					_, rest, _ := strings.Cut(d.expect("stat /k", exitDone), "generation")
					generation = strings.Fields(rest)[0]
				}
				const value = "late"
				set := func(condition string) string {
					return "set /k " + value + " --timeout 1s " + strings.ReplaceAll(condition, "G", generation)
				}
				d.options.Network = spiedNetwork{d.net.Host("operator"), func(sent []byte) {
					if bytes.Contains(sent, []byte(value)) { // The cell has no TLS, so the value is visible.
						d.net.SetRoundTrip("operator", "a", 8*time.Second)
					}
				}}
				d.expect(set(c.first), exitUncertain, "may still happen", "including the first", "--if-generation")

				d.options.Network = d.net.Host("other")
				if _, out := d.call("get /k", nil); out == value {
					t.Fatal("the write was not held back")
				}
				d.expect(set(c.retry), exitDone)
				if c.deleted {
					d.expect("rm /k", exitDone)
				} else {
					d.expect("set /k newer", exitDone)
				}

				time.Sleep(time.Minute) // longer than the lease of the first attempt's session
				if _, out := d.call("get /k", nil); (out == value) != c.lands {
					t.Errorf("got %q; want the late write to land: %t", out, c.lands)
				}
			})
		})
	}
}
