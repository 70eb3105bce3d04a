package poorlink

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

const testRoundTrip = 20 * time.Millisecond

// connectHosts returns the ends of a new connection between the hosts a and b.
func connectHosts(t *testing.T, n *Net) (a, b net.Conn) {
	t.Helper()
	l, err := n.Host("b").Listen(t.Context(), "b:1")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if a, err = n.Host("a").Dial(t.Context(), "b:1"); err != nil {
		t.Fatal(err)
	}
	if b, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	return a, b
}

// Data arrives when the link allows. Each link becomes perfect after a second.
func TestTimeOfArrival(t *testing.T) {
	const oneWay = testRoundTrip / 2
	const packetPerSecond = 8 * (packetBytes + headerBytes)
	for name, c := range map[string]struct {
		link     Link
		loseNext bool
		bytes    int
		want     time.Duration
	}{
		"perfect":              {bytes: 1 << 20, want: oneWay},
		"thin":                 {link: Link{Rate: packetPerSecond}, bytes: packetBytes, want: time.Second + oneWay},
		"lossy":                {link: Link{Loss: 1}, bytes: 1, want: 3*oneWay + retransmitAfter},
		"last packet lost":     {loseNext: true, bytes: 1, want: 3*oneWay + retransmitAfter},
		"earlier packet lost":  {loseNext: true, bytes: 2 * segmentBytes, want: 3 * oneWay},
		"small packet in hole": {link: Link{MTUHole: true}, bytes: 100, want: oneWay},
		"large packet in hole": {link: Link{MTUHole: true}, bytes: 2000, want: time.Second + oneWay},
		"down":                 {link: Link{Down: true}, bytes: 1, want: time.Second + oneWay},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := New(1, testRoundTrip)
				a, b := connectHosts(t, n)
				n.SetLink("a", c.link)
				if c.loseNext {
					n.LoseNext("a")
				}
				time.AfterFunc(time.Second, func() { n.SetLink("a", Link{}) })
				began := time.Now()
				if _, err := a.Write(make([]byte, c.bytes)); err != nil {
					t.Fatal(err)
				}
				a.Close()
				data, err := io.ReadAll(b)
				if took := time.Since(began); err != nil || len(data) != c.bytes || took != c.want {
					t.Errorf("got %d bytes and %v after %v, want %d after %v", len(data), err, took, c.bytes, c.want)
				}
			})
		})
	}
}

// An upload delays another connection of its host by the length of the queue.
func TestConnectionsShareQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const queue = 400 * time.Millisecond
		n := New(1, 0)
		upload, _ := connectHosts(t, n)
		a, b := connectHosts(t, n)
		n.SetLink("a", Link{Rate: Mbit, Queue: queue})
		began := time.Now()
		upload.Write(make([]byte, sendBufferBytes))
		a.Write([]byte{1})
		_, err := b.Read(make([]byte, 1))
		if took := time.Since(began); err != nil || took < queue || took > queue+queue/10 {
			t.Errorf("got %v after %v, want a byte after about %v", err, took, queue)
		}
	})
}

// A deadline, a reset and Close each end a Read and a Write that wait.
func TestBlockedCallsReturn(t *testing.T) {
	for want, interrupt := range map[error]func(*Net, net.Conn){
		os.ErrDeadlineExceeded: func(_ *Net, c net.Conn) { c.SetDeadline(time.Now().Add(time.Second)) },
		syscall.ECONNRESET:     func(n *Net, _ net.Conn) { n.Reset("b", "a") },
		net.ErrClosed:          func(_ *Net, c net.Conn) { c.Close() },
	} {
		synctest.Test(t, func(t *testing.T) {
			n := New(1, testRoundTrip)
			a, _ := connectHosts(t, n)
			n.SetLink("a", Link{Down: true})
			results := make(chan error)
			for _, call := range []func([]byte) (int, error){a.Read, a.Write} {
				go func() {
					_, err := call(make([]byte, 2*sendBufferBytes))
					results <- err
				}()
			}
			synctest.Wait()
			interrupt(n, a)
			for range 2 {
				if err := <-results; !errors.Is(err, want) {
					t.Errorf("got %v, want %v", err, want)
				}
			}
		})
	}
}
