//go:build unix

package databases

import (
	"context"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// fault sees each request in capital letters, with the number of its connection, and may block. If
// it returns true, the connection is dead: the server gets nothing more from it, not even its end.
type fault func(conn int64, request string) (dies bool)

// proxy stands between one client and the server.
type proxy struct {
	dir        string
	accepted   atomic.Int64
	fault      atomic.Pointer[fault]
	disconnect func() // closes all connections, and refuses new ones
}

func (p *proxy) inject(f fault) { p.fault.Store(&f) }

func startProxy(t testing.TB, serverDir string) *proxy {
	p := &proxy{dir: makeDir(t)}
	listener, err := net.Listen("unix", filepath.Join(p.dir, socketName))
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	p.disconnect = func() { listener.Close(); cancel() }
	var running sync.WaitGroup
	t.Cleanup(func() { p.disconnect(); running.Wait() })
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			number := p.accepted.Add(1)
			server, err := net.Dial("unix", filepath.Join(serverDir, socketName))
			if err != nil {
				client.Close()
				continue
			}
			var dead atomic.Bool
			running.Go(func() { <-ctx.Done(); client.Close(); server.Close() })
			running.Go(func() {
				_, _ = io.Copy(client, server)
				if !dead.Load() {
					client.Close()
				}
			})
			running.Go(func() { dead.Store(p.forward(number, client, server)) })
		}
	})
	return p
}

func (p *proxy) forward(number int64, client, server net.Conn) (died bool) {
	buffer := make([]byte, 4096)
	for {
		n, err := client.Read(buffer)
		if f := p.fault.Load(); f != nil && (*f)(number, strings.ToUpper(string(buffer[:n]))) {
			return true
		}
		if err == nil {
			_, err = server.Write(buffer[:n])
		}
		if err != nil {
			server.Close()
			return false
		}
	}
}
