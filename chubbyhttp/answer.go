package chubbyhttp

import (
	"bufio"
	"io"
	"maps"
	"net"
	"net/http"
	"sync"

	"github.com/chubbygo/chubby/internal/frontend/serving"
)

// answerWriter passes the leader's answer to the client. ReverseProxy would add the leader's
// headers to those that middleware has set here. But the same middleware has run at the leader, so
// the leader's headers replace them.
type answerWriter struct {
	http.ResponseWriter
	f      *forwarding
	header http.Header // the leader's; nil after the final WriteHeader
}

func (w *answerWriter) Header() http.Header {
	if w.header != nil {
		return w.header
	}
	return w.ResponseWriter.Header()
}

func (w *answerWriter) WriteHeader(code int) {
	if code == http.StatusContinue {
		return // it is meant for this replica; the server sends its own if the client has asked for it
	}
	header := w.ResponseWriter.Header()
	switch {
	case code < 200:
		own := maps.Clone(header)
		maps.Copy(header, w.header)
		w.ResponseWriter.WriteHeader(code)
		clear(header)
		maps.Copy(header, own)
	default:
		for _, name := range w.header[deletedHeader] {
			delete(header, name)
		}
		delete(w.header, deletedHeader)
		maps.Copy(header, w.header)
		w.header = nil
		for _, name := range []string{"Content-Type", "Date"} {
			if _, ok := header[name]; !ok {
				header[name] = nil // or the server makes one up
			}
		}
		if len(header["Trailer"]) > 0 && w.f.r.ProtoMajor == 1 {
			header.Del("Content-Length") // HTTP/1 has trailers only after chunks
		}
		w.f.keepBodyOpen()
		w.ResponseWriter.WriteHeader(code)
	}
}

func (w *answerWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Hijack returns a connection that begins with what the client has sent before the upgrade was
// answered. ReverseProxy would drop these bytes.
func (w *answerWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(w.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	early := io.LimitReader(buffered, int64(buffered.Reader.Buffered()))
	return &upgradedConn{conn, io.MultiReader(early, conn)}, buffered, nil
}

type upgradedConn struct {
	net.Conn
	reader io.Reader
}

func (c *upgradedConn) Read(p []byte) (int, error) { return c.reader.Read(p) }

func (c *upgradedConn) CloseWrite() error { return closeWrite(c.Conn) }

// answerBody is the body of a leader's answer. It ends if the leader is replaced and silent.
type answerBody struct {
	io.ReadCloser
	leader *leader
	cancel func() // ends the request to the leader
}

func (b *answerBody) Read(p []byte) (int, error) {
	defer b.leader.AfterReplaced(serving.Silence, b.cancel)()
	return b.ReadCloser.Read(p)
}

func (b *answerBody) Close() error {
	b.cancel() // or HTTP/2 waits in Close for a client that sends nothing
	return b.ReadCloser.Close()
}

// buffers are what ReverseProxy copies answers with.
type buffers struct{ pool sync.Pool }

const bufferBytes = 32 << 10

func (b *buffers) Get() []byte {
	if p, ok := b.pool.Get().(*[bufferBytes]byte); ok {
		return p[:]
	}
	return make([]byte, bufferBytes)
}

func (b *buffers) Put(p []byte) { b.pool.Put((*[bufferBytes]byte)(p)) }
