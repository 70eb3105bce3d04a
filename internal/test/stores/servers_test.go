//go:build unix

package stores

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/ports"
)

var servers = flag.String("servers", "", "the servers to test, of: nats redis-server mongod weed")

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await repeats try until it succeeds.
func await(t testing.TB, try func(context.Context) error) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		err := try(ctx)
		if cancel(); err == nil || time.Now().After(deadline) {
			must(t, err)
			return
		}
	}
}

func freePorts(t testing.TB, n int) []string {
	all, err := ports.FreeAddrs(n)
	must(t, err)
	for i := range all {
		_, all[i], _ = strings.Cut(all[i], ":")
	}
	return all
}

func need(t testing.TB, server string) {
	if !strings.Contains(*servers, server) {
		t.Skipf("needs -servers=%s", server)
	}
}

// start runs a server in a new directory until the test ends.
func start(t testing.TB, program string, args ...string) {
	need(t, program)
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir = t.TempDir()
	log, err := os.Create(filepath.Join(cmd.Dir, "log"))
	must(t, err)
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	must(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Wait()
		if b, _ := os.ReadFile(log.Name()); t.Failed() {
			t.Logf("%s ends with:\n%s", program, b[max(0, len(b)-1000):])
		}
	})
}

// A network breaks the connection of one request. The server gets that request all the same.
type network struct{ next atomic.Pointer[fault] }

type fault struct {
	marker                      string
	caught, cut, send, answered chan struct{}
}

// hold holds back the next request that contains marker. Its sender waits until the channel cut is closed.
func (n *network) hold(marker string) *fault {
	f := &fault{marker, make(chan struct{}), make(chan struct{}), make(chan struct{}), make(chan struct{})}
	n.next.Store(f)
	return f
}

// arrive delivers the request, and awaits the reply.
func (f *fault) arrive() error {
	close(f.send)
	select {
	case <-f.answered:
		return nil
	case <-time.After(time.Minute):
		return fmt.Errorf("no request with %q was answered", f.marker)
	}
}

// delay is like hold, but breaks the sender's connection at once.
func (n *network) delay(marker string) *fault {
	f := n.hold(marker)
	close(f.cut)
	return f
}

// loseReply loses the reply to the next request that contains marker.
func (n *network) loseReply(marker string) {
	n.next.Store(&fault{marker: marker, answered: make(chan struct{})})
}

func (n *network) Dial(kind, addr string) (net.Conn, error) {
	return n.DialContext(context.Background(), kind, addr)
}

func (n *network) DialContext(ctx context.Context, kind, addr string) (net.Conn, error) {
	server, err := new(net.Dialer).DialContext(ctx, kind, addr)
	if err != nil {
		return nil, err
	}
	client, near := net.Pipe()
	var hit atomic.Pointer[fault]
	go func() {
		defer near.Close()
		defer server.Close()
		for b := make([]byte, 1<<16); ; {
			k, err := server.Read(b)
			if f := hit.Load(); f != nil {
				close(f.answered)
				return
			} else if err != nil {
				return
			}
			near.Write(b[:k])
		}
	}()
	go func() {
		for b := make([]byte, 1<<16); ; {
			k, err := near.Read(b)
			if err != nil {
				server.Close()
				return
			}
			if f := n.next.Load(); f != nil && bytes.Contains(b[:k], []byte(f.marker)) && n.next.CompareAndSwap(f, nil) {
				if f.send != nil {
					close(f.caught)
					<-f.cut
					near.Close()
					<-f.send
				}
				hit.Store(f)
				server.Write(b[:k])
				return
			}
			server.Write(b[:k])
		}
	}()
	return client, nil
}
