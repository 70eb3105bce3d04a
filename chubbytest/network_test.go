package chubbytest_test

import (
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/chubbytest"
)

// An HTTP server on a test cell's simulated network is reachable from another node until a
// partition separates the two nodes.
func TestSimulatedNetworkCarriesHTTPUntilPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			io.WriteString(w, "hello")
		})}
		l := cell.Listen(0, 8080)
		go server.Serve(l)
		defer server.Close()
		reaches := func(from int) bool {
			client := &http.Client{Transport: cell.Transport(from), Timeout: time.Second}
			r, err := client.Get("http://" + l.Addr().String())
			if err != nil {
				return false
			}
			defer r.Body.Close()
			body, err := io.ReadAll(r.Body)
			return err == nil && string(body) == "hello"
		}

		if !reaches(1) || !reaches(chubbytest.Outside) {
			t.Error("the server is not reached in a whole network")
		}
		cell.Partition([]int{0})
		if reaches(1) {
			t.Error("the server is reached through a partition")
		}
		if !reaches(chubbytest.Outside) {
			t.Error("a partition of the nodes cuts outside clients off")
		}
	})
}

// A node reaches a server that listens Outside, even while the node is cut off from the other nodes.
func TestOutsideListenerIsReachableDuringPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		l := cell.Listen(chubbytest.Outside, 80)
		cell.Partition([]int{0})
		conn, err := cell.Transport(0).DialContext(t.Context(), "tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		conn.Close()
	})
}
