package chubbyhttp

import (
	"io"
	"net/http"
	"reflect"
	"sync/atomic"
)

const (
	aheadChunkBytes = 4 << 10
	aheadChunksMax  = 16
)

// clientBody is the body of a request that this replica could not serve at once.
//
// An HTTP/1 server notices that a client has left only after the body has been read. So clientBody
// reads a short body ahead while the request waits. Its goroutine ends with the first Read of the
// consumer, or else when the server ends the request.
type clientBody struct {
	source io.ReadCloser
	ended  atomic.Bool           // source has returned io.EOF
	failed atomic.Pointer[error] // any other error of source

	wanted atomic.Bool // the consumer reads
	ahead  chan []byte // closed by the goroutine that reads ahead; nil without one
	rest   []byte      // of the last chunk from ahead
}

func newClientBody(r *http.Request) *clientBody {
	b := &clientBody{source: r.Body}
	// A read would also ask for a body that is not wanted yet, or fill Trailer while it is copied.
	harmless := r.Header.Get("Expect") == "" && r.Header.Get("Upgrade") == "" && len(r.Trailer) == 0
	if r.ProtoMajor == 1 && harmless && !isLimited(r.Body) && r.ContentLength <= aheadChunksMax*aheadChunkBytes {
		b.ahead = make(chan []byte, aheadChunksMax)
		size := int64(aheadChunkBytes)
		if r.ContentLength > 0 {
			size = min(size, r.ContentLength)
		}
		go b.readAhead(int(size))
	}
	return b
}

// isLimited reports whether body is an http.MaxBytesReader. At its limit, such a reader writes to
// the header of the answer, which this request's own goroutine may be using.
func isLimited(body io.Reader) bool {
	return reflect.TypeOf(body) == reflect.TypeOf(http.MaxBytesReader(nil, nil, 0))
}

func (b *clientBody) readAhead(chunkBytes int) {
	defer close(b.ahead)
	for range aheadChunksMax {
		chunk := make([]byte, chunkBytes)
		n, err := b.readSource(chunk)
		if n > 0 {
			b.ahead <- chunk[:n]
		}
		if err != nil || b.wanted.Load() {
			return
		}
	}
}

func (b *clientBody) readSource(p []byte) (int, error) {
	if err := b.err(); err != nil {
		return 0, err
	}
	if b.ended.Load() {
		return 0, io.EOF
	}
	n, err := b.source.Read(p)
	if err == io.EOF {
		b.ended.Store(true)
	} else if err != nil {
		b.failed.Store(&err)
	}
	return n, err
}

func (b *clientBody) Read(p []byte) (int, error) {
	b.wanted.Store(true)
	if len(b.rest) == 0 && b.ahead != nil {
		b.rest = <-b.ahead
	}
	if len(b.rest) == 0 {
		return b.readSource(p)
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

func (b *clientBody) Close() error { return b.source.Close() }

// err returns why the body could not be read. b may be nil.
func (b *clientBody) err() error {
	if b == nil || b.failed.Load() == nil {
		return nil
	}
	return *b.failed.Load()
}

// pending reports whether the client has more to send. b may be nil.
func (b *clientBody) pending() bool { return b != nil && !b.ended.Load() }
