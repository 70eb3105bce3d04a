package chubbyhttp

import (
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// pauseResponse returns a handler that pauses for d in the middle of its response.
func pauseResponse(d time.Duration) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, "begin ")
		w.(http.Flusher).Flush()
		time.Sleep(d)
		io.WriteString(w, "end")
	}
}

// An HTTP/2 connection that carries a response when its leader resigns closes later, even if the
// program's Transport has no IdleConnTimeout.
func TestBusyConnectionToFormerLeaderClosesLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: pauseResponse(time.Second / 2)}.startPiped(t, openNode(t).Client, "1/2")
		response, err := p.send("GET", "standby/", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if err := p.leader.leadership.Resign(t.Context()); err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, response.Body) // the resignation may cut the response off
		time.Sleep(100 * time.Second)
		if got := p.leader.open.Load(); got != 0 {
			t.Errorf("the former leader has %d open connections, want 0", got)
		}
	})
}

// A response over HTTP/2 may pause for longer than the idle timeout, even after a Publish of its leader.
func TestIdleTimeoutSparesPausedResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := site{next: pauseResponse(5 * time.Minute)}.startPiped(t, openNode(t).Client, "1/2")
		response, err := p.send("GET", "standby/", nil)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if err := p.leader.leadership.Publish(t.Context(), []byte("http://leader:80")); err != nil {
			t.Fatal(err)
		}
		if body, err := io.ReadAll(response.Body); string(body) != "begin end" || err != nil {
			t.Errorf("got %q, %v; want the whole response", body, err)
		}
	})
}

// The copy of a Transport has an IdleConnTimeout of 90 s unless the program has chosen one, and the
// program's Transport does not change.
func TestCopiedTransportKeepsOwnIdleTimeout(t *testing.T) {
	for own, want := range map[time.Duration]time.Duration{0: 90 * time.Second, time.Hour: time.Hour} {
		transport := &http.Transport{IdleConnTimeout: own}
		if got := copyTransport(transport).IdleConnTimeout; got != want || transport.IdleConnTimeout != own {
			t.Errorf("the copy has %v and the original %v, want %v and %v", got, transport.IdleConnTimeout, want, own)
		}
	}
}
