//go:build unix

package databases

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// A protocol reads one message.
type protocol func(*bufio.Reader) ([]byte, error)

func readN(r *bufio.Reader, n int) ([]byte, error) {
	b := make([]byte, n)
	_, err := io.ReadFull(r, b)
	return b, err
}

func readPostgresMessage(r *bufio.Reader) ([]byte, error) {
	head, err := r.Peek(5)
	if err != nil {
		return nil, err
	}
	if head[0] == 0 { // the first message has no type
		return readN(r, int(binary.BigEndian.Uint32(head)))
	}
	return readN(r, 1+int(binary.BigEndian.Uint32(head[1:])))
}

func readMySQLMessage(r *bufio.Reader) ([]byte, error) {
	head, err := r.Peek(4)
	if err != nil {
		return nil, err
	}
	return readN(r, 4+int(binary.LittleEndian.Uint32(head)&0xffffff))
}

// An outage stops all traffic until resume is called. The outages differ in what else they do.
type outage string

const (
	pause outage = "pause"
	cut   outage = "cut"   // closes the connection, and drops the message
	delay outage = "delay" // closes the client's side, but the server gets what was sent
	blip  outage = "blip"  // is a cut that stops no other traffic, so the client may reconnect and retry
)

// relay stands between one client and the server. Unlike proxy, it knows where messages end, and can
// begin an outage at any message in either direction.
type relay struct {
	store   store        // as the client reaches it through the relay
	left    atomic.Int64 // messages until the outage
	trips   atomic.Int64 // round trips
	stopped atomic.Bool
	rewrite atomic.Pointer[strings.Replacer] // must keep the length of a message

	struck   chan struct{} // closed when the outage begins
	resuming chan struct{} // closed by resume
	resume   func()
	drained  chan struct{} // closed when the server has closed the connection that had the outage
}

func startRelay(t testing.TB, s store, f outage) *relay {
	p := &relay{store: store{s.database, makeDir(t)}, struck: make(chan struct{}), resuming: make(chan struct{})}
	p.resume = sync.OnceFunc(func() { close(p.resuming) })
	listener, err := net.Listen("unix", filepath.Join(p.store.socketDir, socketName))
	must(t, err)
	t.Cleanup(func() { p.resume(); listener.Close() })
	read := readMySQLMessage
	if s.isPostgres() {
		read = readPostgresMessage
	}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("unix", filepath.Join(s.socketDir, socketName))
			if err != nil {
				client.Close()
				continue
			}
			go p.serve(client.(*net.UnixConn), server.(*net.UnixConn), read, f)
		}
	}()
	return p
}

func (p *relay) serve(client, server *net.UnixConn, read protocol, f outage) {
	drained := make(chan struct{})
	forward := func(from, to *net.UnixConn) {
		defer func() { _ = to.CloseWrite() }()
		for r := bufio.NewReaderSize(from, 1<<16); ; {
			message, err := read(r)
			if err == nil && p.left.Add(-1) == 0 {
				p.stopped.Store(f != blip)
				if f != pause {
					p.drained = drained
					client.Close()
				}
				if f == cut || f == blip {
					_ = server.CloseWrite()
				}
				close(p.struck)
			}
			if p.stopped.Load() {
				<-p.resuming
			}
			if err != nil {
				return
			}
			if r.Buffered() == 0 && from == client {
				p.trips.Add(1)
			}
			if rewrite := p.rewrite.Load(); rewrite != nil {
				message = []byte(rewrite.Replace(string(message)))
			}
			_, _ = to.Write(message)
		}
	}
	go forward(client, server)
	forward(server, client)
	close(drained)
	client.Close()
	server.Close()
}
