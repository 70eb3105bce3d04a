package witnesstest

import (
	"context"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
)

// Line simulates a bad connection. It returns the address of a TCP proxy for the server at addr,
// which is host:port or the path of a Unix socket. One time in thirty, the proxy breaks the
// connection instead of passing on the data that it has read. If the data was a request, the server
// never sees it. If it was a response, the client does not learn what the server has done. The
// proxy ends with the test.
func Line(t *testing.T, addr string) string {
	t.Helper()
	network := "tcp"
	if strings.HasPrefix(addr, "/") {
		network = "unix"
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		l.Close()
		all.Wait()
	})
	all.Go(func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return // the listener is closed
			}
			all.Go(func() {
				defer client.Close()
				server, err := (&net.Dialer{}).DialContext(ctx, network, addr)
				if err != nil {
					return
				}
				end := func() { client.Close(); server.Close() }
				defer context.AfterFunc(ctx, end)()
				all.Go(func() { defer end(); copyUnreliably(server, client) })
				defer end()
				copyUnreliably(client, server)
			})
		}
	})
	return l.Addr().String()
}

// copyUnreliably copies from one connection to the other. It stops when either fails, or at random
// after one read in thirty.
func copyUnreliably(to, from net.Conn) {
	b := make([]byte, 32<<10)
	for {
		n, err := from.Read(b)
		if err != nil || rand.IntN(30) == 0 {
			return
		}
		if _, err := to.Write(b[:n]); err != nil {
			return
		}
	}
}
