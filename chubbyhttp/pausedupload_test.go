package chubbyhttp

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// beginUpload sends a POST with Expect to a standby, and its first five bytes after 100 Continue, as curl -T - does.
// The connections are real, because net/http holds a mutex during the read that these tests are about.
func (s site) beginUpload(t *testing.T) (conn net.Conn, awaitResponse func() string) {
	node := openNode(t)
	leader, standby := s.start(t, node.Client, "/leader"), s.start(t, node.Client, "/leader")
	leader.lead(t, leader.server.Listener.Addr().String())
	conn, err := net.Dial("tcp", standby.server.Listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(time.Minute))
	io.WriteString(conn, "POST / HTTP/1.1\r\nHost: shop\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n")
	r := bufio.NewReader(conn)
	if resp, err := http.ReadResponse(r, nil); err != nil || resp.StatusCode != http.StatusContinue {
		t.Fatalf("got %v, %v, want 100 Continue", resp, err)
	}
	io.WriteString(conn, "5\r\nhello\r\n")
	return conn, func() string { return summarize(http.ReadResponse(r, nil)) }
}

// The leader's refusal reaches a client whose upload has paused.
func TestRefusalReachesPausedUpload(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	_, awaitResponse := site{next: func(w http.ResponseWriter, r *http.Request) {
		io.ReadFull(r.Body, make([]byte, 5))
		time.Sleep(200 * time.Millisecond) // so that the standby already waits for more
		http.Error(w, "this is no archive", http.StatusUnprocessableEntity)
	}}.beginUpload(t)
	wantPrefix(t, awaitResponse(), "422 this is no archive")
}

// A response that has only begun leaves the client all the time for its upload.
func TestBegunResponseKeepsPausedUpload(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	conn, awaitResponse := site{next: func(w http.ResponseWriter, r *http.Request) {
		c := http.NewResponseController(w)
		c.EnableFullDuplex()
		io.CopyN(w, r.Body, 5)
		c.Flush()
		io.Copy(w, r.Body)
	}}.beginUpload(t)
	time.Sleep(1500 * time.Millisecond) // longer than the upload of a complete response may pause
	io.WriteString(conn, "5\r\nworld\r\n0\r\n\r\n")
	wantPrefix(t, awaitResponse(), "200 helloworld")
}
