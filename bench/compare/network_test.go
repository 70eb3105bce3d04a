package main

import (
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// connectThrough returns both ends of a connection in memory that passes through a proxy of n.
func connectThrough(t *testing.T, n *network) (caller, member net.Conn) {
	caller, near := net.Pipe()
	far, member := net.Pipe()
	n.wg.Go(func() { n.serve(near, func() (net.Conn, error) { return far, nil }) })
	t.Cleanup(n.Close)
	return caller, member
}

func send(t *testing.T, to net.Conn, text string) {
	t.Helper()
	if _, err := io.WriteString(to, text); err != nil {
		t.Fatal(err)
	}
}

// expectAfter checks that text arrives after exactly the given time.
func expectAfter(t *testing.T, from net.Conn, text string, want time.Duration) {
	t.Helper()
	began, got := time.Now(), make([]byte, len(text))
	_, err := io.ReadFull(from, got)
	if took := time.Since(began); err != nil || string(got) != text || took != want {
		t.Fatalf("read %q, %v after %v, want %q after %v", got, err, took, text, want)
	}
}

// A new connection costs a round trip, and then each message costs half of one, also behind another message.
func TestProxyDelaysEachDirectionByHalfARoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caller, member := connectThrough(t, newNetwork(40*time.Millisecond))
		began := time.Now()
		send(t, caller, "hello")
		if got := time.Since(began); got != 40*time.Millisecond {
			t.Errorf("connecting took %v, want 40ms", got)
		}
		expectAfter(t, member, "hello", 20*time.Millisecond)
		send(t, member, "first")
		time.Sleep(time.Millisecond)
		send(t, member, "second")
		expectAfter(t, caller, "first", 19*time.Millisecond)
		expectAfter(t, caller, "second", time.Millisecond)
	})
}

// A suspended network adds no delay, until the suspension ends.
func TestSuspendedProxyAddsNoDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(40 * time.Millisecond)
		n.suspended.Store(true)
		caller, member := connectThrough(t, n)
		send(t, caller, "fast")
		expectAfter(t, member, "fast", 0)
		n.suspended.Store(false)
		send(t, caller, "slow")
		expectAfter(t, member, "slow", 20*time.Millisecond)
	})
}

// The member gets everything that the caller sent before closing, and then the end of the stream.
func TestProxyDeliversDataBeforeClosing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caller, member := connectThrough(t, newNetwork(40*time.Millisecond))
		send(t, caller, "goodbye")
		caller.Close()
		if got, err := io.ReadAll(member); string(got) != "goodbye" || err != nil {
			t.Errorf("read %q, %v, want goodbye", got, err)
		}
	})
}

// A caller's connection is closed if the member behind the proxy is down.
func TestProxyClosesConnectionToStoppedMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		caller, near := net.Pipe()
		newNetwork(time.Millisecond).serve(near, func() (net.Conn, error) { return nil, errors.New("refused") })
		if _, err := caller.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("got %v, want EOF", err)
		}
	})
}

// A member that does not read makes the caller wait, and Close still ends the connection.
func TestProxyBoundsItsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(time.Millisecond)
		caller, _ := connectThrough(t, n)
		time.AfterFunc(time.Minute, n.Close)
		const want = queuedChunks + 2 // the proxy's reader and writer each hold one more
		sent := 0
		for ; sent <= want; sent++ {
			if _, err := caller.Write([]byte{0}); err != nil {
				break
			}
		}
		if sent != want {
			t.Errorf("the proxy took %d writes, want %d", sent, want)
		}
	})
}
