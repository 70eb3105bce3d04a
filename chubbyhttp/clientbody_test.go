package chubbyhttp

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// A request that waits for a leader keeps its whole body if its own replica is elected.
func TestWaitingRequestKeepsBodyWhenItsReplicaIsElected(t *testing.T) {
	inService(t, echoBody, func(t *testing.T, s *service) {
		var requests sync.WaitGroup
		defer requests.Wait()
		for _, size := range []int{10, 100_000} { // only the short body is read ahead
			for _, header := range [][]string{nil, {"Expect", "100-continue"}} {
				requests.Go(func() {
					body := strings.Repeat("x", size)
					if code, got := s.ask(t.Context(), 0, "POST", "/", body, header...); code != http.StatusOK || got != body {
						t.Errorf("%d bytes with header %q: status %d, %.60q", size, header, code, got)
					}
				})
			}
		}
		time.Sleep(time.Second)
		s.elect(0)
	})
}

// A transport that outlives its proxy cannot take bytes from the client's body.
func TestClosedLentBodyLeavesClientBodyUnread(t *testing.T) {
	body := &clientBody{source: io.NopCloser(strings.NewReader("order"))}
	lent := &lentBody{body: body}
	lent.Close()
	if _, err := io.ReadAll(lent); !errors.Is(err, http.ErrBodyReadAfterClose) {
		t.Errorf("a read after Close returns %v", err)
	}
	if got, err := io.ReadAll(body); string(got) != "order" || err != nil {
		t.Errorf("the client's body is %q, %v", got, err)
	}
}
