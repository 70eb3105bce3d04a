package chubbyhttp

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/frontend/serving"
)

// lastWords is how long a handler may go on writing after its term is over, from its first write.
const lastWords = 250 * time.Millisecond

// asideBytesMax bounds the copy that a write needs if it runs in a goroutine.
const asideBytesMax = 128 << 10

// longAgo is a deadline that interrupts a connection at once.
var longAgo = time.Unix(1, 0)

// exchange is a request that this process serves as the leader, and the ResponseWriter of next.
//
// A blocked read or write ignores its context. So when the term is over, exchange interrupts them
// with deadlines. That is not enough if middleware hides the deadlines, nor for a write of HTTP/2,
// whose deadline waits for a connection that takes no more bytes. Then the operation runs in a
// goroutine of its own, which next need not wait for. close waits for these goroutines, after it
// has left the term.
type exchange struct {
	term         *serving.Term
	w            http.ResponseWriter
	control      *http.ResponseController
	body         io.ReadCloser
	http1        bool
	upgrades     bool // the client has asked for another protocol
	hasDeadlines bool
	writesAside  bool // each write runs in a goroutine
	hasServer    bool // an http.Server recovers http.ErrAbortHandler

	presetHeaders []string // what middleware had set in the answer, if a replica wants to know

	// These fields belong to the goroutine that writes the answer.
	answerBegun bool
	closesConn  bool // the answer has Connection: close
	hijacked    bool
	abandoned   bool   // a goroutine may still be writing to w
	served      bool   // next has returned without a panic
	buffer      []byte // of a write that runs aside, and so may outlast the call

	bodyEnded, readCut, writing atomic.Bool

	lateWrite  chan struct{} // gets a token when next writes after the term is over
	writeCut   chan struct{} // closed by interrupt
	returned   chan struct{} // closed by close
	stopWatch  func() bool
	goroutines sync.WaitGroup
}

// newExchange takes over a request that has entered t. The caller must call close.
func newExchange(t *serving.Term, w http.ResponseWriter, r *http.Request) *exchange {
	x := &exchange{
		term:         t,
		w:            w,
		control:      http.NewResponseController(w),
		body:         r.Body,
		http1:        r.ProtoMajor == 1,
		upgrades:     r.Header.Get("Upgrade") != "",
		hasDeadlines: hasDeadlines(w),
		lateWrite:    make(chan struct{}, 1),
		writeCut:     make(chan struct{}),
		returned:     make(chan struct{}),
	}
	x.writesAside = !x.hasDeadlines || !x.http1
	x.hasServer = r.Context().Value(http.ServerContextKey) != nil
	if r.Body == nil {
		x.body = http.NoBody
	}
	x.bodyEnded.Store(x.body == http.NoBody)
	x.goroutines.Add(1)
	x.stopWatch = context.AfterFunc(t.Over, func() {
		defer x.goroutines.Done()
		x.interrupt()
	})
	return x
}

// hasDeadlines reports whether a ResponseController can set deadlines on w.
func hasDeadlines(w http.ResponseWriter) bool {
	for {
		wrapper, ok := w.(interface{ Unwrap() http.ResponseWriter })
		if !ok {
			break
		}
		w = wrapper.Unwrap()
	}
	_, ok := w.(interface {
		SetReadDeadline(time.Time) error
		SetWriteDeadline(time.Time) error
	})
	return ok
}

// serve calls next. It may change r.
func (x *exchange) serve(next http.Handler, r *http.Request) {
	ctx, release := x.term.Context(r.Context())
	defer release()
	if r.Body != nil && r.Body != http.NoBody {
		r.Body = x.requestBody()
	}
	next.ServeHTTP(x, r.WithContext(ctx))
	if x.hijacked {
		return
	}
	x.served = true
	x.beginAnswer()
	if x.http1 && !x.closesConn && x.term.Over.Err() != nil && !x.bodyEnded.Load() {
		x.readCut.Store(true)
		x.Flush() // before close breaks the connection
	}
}

// close leaves the term, and waits until nothing uses the request any more.
func (x *exchange) close() {
	close(x.returned)
	if x.stopWatch() {
		x.goroutines.Done()
	}
	x.term.Leave()
	x.goroutines.Wait()
	// An HTTP/1 server must not take the rest of an interrupted body for the next request. And the
	// client must not take half an answer for a whole one.
	unread := x.http1 && x.readCut.Load() && !x.closesConn && !x.hijacked
	if unread {
		x.w.Header().Set("Connection", "close") // for middleware that answers a panic of next
	}
	if (unread || x.abandoned) && x.served && x.hasServer {
		panic(http.ErrAbortHandler)
	}
}

// interrupt ends the reads of next at once, and its writes after lastWords. The term is over.
func (x *exchange) interrupt() {
	// After the body, an HTTP/1 server reads on to notice a client that leaves. A deadline would
	// look like that.
	if !x.bodyEnded.Load() {
		x.readCut.Store(true)
		_ = x.control.SetReadDeadline(longAgo)
	}
	if !x.writing.Load() {
		select {
		case <-x.lateWrite:
		case <-x.returned:
			return
		}
	}
	select {
	case <-time.After(lastWords):
		close(x.writeCut)
		_ = x.control.SetWriteDeadline(longAgo)
	case <-x.returned:
	}
}

// runAside runs op in a goroutine, and waits until op returns or cut is closed. It passes a panic
// of op on to the caller.
func (x *exchange) runAside(cut <-chan struct{}, op func() (int64, error)) (n int64, finished bool, err error) {
	var result struct {
		n        int64
		err      error
		panicked any
	}
	done := make(chan struct{})
	x.goroutines.Go(func() {
		defer close(done)
		defer func() { result.panicked = recover() }()
		result.n, result.err = op()
	})
	select {
	case <-done:
		if result.panicked != nil {
			panic(result.panicked)
		}
		return result.n, true, result.err
	case <-cut:
		return 0, false, x.term.Err()
	}
}

func (x *exchange) requestBody() io.ReadCloser { return exchangeBody{x} }

// exchangeBody is the body that next reads. It gives nothing after the term is over.
type exchangeBody struct{ x *exchange }

func (b exchangeBody) Read(p []byte) (int, error) {
	x := b.x
	if x.bodyEnded.Load() {
		return x.body.Read(p)
	}
	if cause := x.term.Err(); cause != nil {
		return 0, cause
	}
	n, err := x.readBody(p)
	if cause := x.term.Err(); cause != nil {
		return 0, cause
	}
	if err == io.EOF {
		x.bodyEnded.Store(true)
	}
	return n, err
}

func (x *exchange) readBody(p []byte) (int, error) {
	if x.hasDeadlines {
		return x.body.Read(p)
	}
	buffer := make([]byte, min(len(p), bufferBytes))
	n, _, err := x.runAside(x.term.Over.Done(), func() (int64, error) {
		n, err := x.body.Read(buffer)
		return int64(n), err
	})
	return copy(p, buffer[:n]), err
}

// Close can block too, because an HTTP/1 server reads the rest of the body in it.
func (b exchangeBody) Close() error {
	x := b.x
	if x.hasDeadlines || x.bodyEnded.Load() {
		return x.body.Close()
	}
	_, _, err := x.runAside(x.term.Over.Done(), func() (int64, error) { return 0, x.body.Close() })
	return err
}

// beginAnswer completes the header before it is written.
func (x *exchange) beginAnswer() {
	if x.answerBegun || x.abandoned {
		return
	}
	x.answerBegun = true
	if x.http1 && x.term.Over.Err() != nil && !x.bodyEnded.Load() {
		x.w.Header().Set("Connection", "close")
		x.closesConn = true
	}
	for _, name := range x.presetHeaders {
		if _, kept := x.w.Header()[name]; !kept {
			x.w.Header().Add(deletedHeader, name)
		}
	}
}

// write runs an operation that can wait for the client to read.
func (x *exchange) write(op func() (int64, error)) (int64, error) {
	if x.abandoned {
		return 0, x.term.Err()
	}
	x.writing.Store(true)
	defer x.writing.Store(false)
	if x.term.Over.Err() != nil {
		select {
		case x.lateWrite <- struct{}{}:
		default:
		}
	}
	if !x.writesAside {
		return op()
	}
	n, finished, err := x.runAside(x.writeCut, op)
	x.abandoned = !finished
	return n, err
}

func (x *exchange) Header() http.Header {
	if x.abandoned {
		return make(http.Header)
	}
	return x.w.Header()
}

func (x *exchange) WriteHeader(code int) {
	if code >= 200 && !x.abandoned { // which only notes the status
		x.beginAnswer()
		x.w.WriteHeader(code)
		return
	}
	_, _ = x.write(func() (int64, error) {
		x.w.WriteHeader(code)
		return 0, nil
	})
}

func (x *exchange) Write(p []byte) (int, error) {
	x.beginAnswer()
	if !x.writesAside {
		return x.writeBytes(p)
	}
	for written := 0; ; {
		if x.abandoned {
			return written, x.term.Err()
		}
		x.buffer = append(x.buffer[:0], p[written:min(written+asideBytesMax, len(p))]...)
		n, err := x.writeBytes(x.buffer)
		written += n
		if err != nil || written == len(p) {
			return written, err
		}
	}
}

func (x *exchange) writeBytes(p []byte) (int, error) {
	n, err := x.write(func() (int64, error) {
		n, err := x.w.Write(p)
		return int64(n), err
	})
	return int(n), err
}

func (x *exchange) WriteString(s string) (int, error) { return x.Write([]byte(s)) }

// ReadFrom keeps sendfile working.
func (x *exchange) ReadFrom(r io.Reader) (int64, error) {
	w, ok := x.w.(io.ReaderFrom)
	if !ok || x.writesAside {
		return io.Copy(struct{ io.Writer }{x}, r)
	}
	x.beginAnswer()
	return x.write(func() (int64, error) { return w.ReadFrom(r) })
}

func (x *exchange) FlushError() error {
	x.beginAnswer()
	_, err := x.write(func() (int64, error) { return 0, x.control.Flush() })
	return err
}

func (x *exchange) Flush() { _ = x.FlushError() }

// SetReadDeadline and SetWriteDeadline keep next from undoing an interruption.
func (x *exchange) SetReadDeadline(deadline time.Time) error {
	err := x.control.SetReadDeadline(deadline)
	if x.readCut.Load() {
		return x.control.SetReadDeadline(longAgo)
	}
	return err
}

func (x *exchange) SetWriteDeadline(deadline time.Time) error {
	err := x.control.SetWriteDeadline(deadline)
	select {
	case <-x.writeCut:
		return x.control.SetWriteDeadline(longAgo)
	default:
		return err
	}
}

func (x *exchange) Unwrap() http.ResponseWriter { return x.w }

func (x *exchange) Push(target string, opts *http.PushOptions) error {
	if w, ok := x.w.(http.Pusher); ok {
		return w.Push(target, opts)
	}
	return http.ErrNotSupported
}

// CloseNotify is for frameworks that assert http.CloseNotifier without a check.
func (x *exchange) CloseNotify() <-chan bool {
	if w, ok := x.w.(interface{ CloseNotify() <-chan bool }); ok {
		return w.CloseNotify()
	}
	return nil
}

// Hijack returns a connection that is closed with the term. An upgraded connection has no end that
// Drain could wait for, so it is closed when the term takes no more requests.
func (x *exchange) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := x.control.Hijack()
	if err != nil {
		return nil, nil, err
	}
	x.hijacked = true
	ends := x.term.Over
	if x.upgrades {
		ends = x.term.Closing
	}
	c := &hijackedConn{Conn: conn, term: x.term}
	c.stop = context.AfterFunc(ends, func() {
		_ = conn.SetDeadline(longAgo) // Close of a TLS connection can wait for the client
		conn.Close()
	})
	early, _ := buffered.Peek(buffered.Reader.Buffered())
	buffered.Reader = bufio.NewReader(io.MultiReader(bytes.NewReader(early), c))
	_, _ = buffered.Peek(len(early)) // so that Buffered is as it was
	return c, buffered, nil
}

// hijackedConn gives nothing after the term is over, also in a process that was paused.
type hijackedConn struct {
	net.Conn
	term *serving.Term
	stop func() bool
}

func (c *hijackedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if cause := c.term.Err(); cause != nil && n > 0 {
		return 0, cause
	}
	return n, err
}

func (c *hijackedConn) CloseWrite() error { return closeWrite(c.Conn) }

func (c *hijackedConn) Close() error {
	c.stop()
	return c.Conn.Close()
}

// closeWrite ends one direction of a connection, if the connection can do that.
func closeWrite(conn net.Conn) error {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		return c.CloseWrite()
	}
	return http.ErrNotSupported
}
