package chubbyhttp

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/frontend/serving"
)

var (
	errAbandoned = errors.New("it has not answered in time")
	errWithdrawn = errors.New("the request was withdrawn")
	errProxied   = errors.New("the RoundTripper uses a proxy")
)

// attempt is one try to have one leader execute a request.
//
// A request that must not run twice is sent with Expect: 100-continue, and goAhead before its body.
// The leader calls next only after it has read goAhead. So as long as that byte is not sent, the
// request can be withdrawn: it has not run and never will, and its body is whole for the next try.
type attempt struct {
	f      *forwarding
	leader *leader
	ctx    context.Context
	cancel context.CancelFunc
	body   *heldBody // nil if the request may be repeated

	settle    sync.Once // RoundTrip has returned, or the attempt was abandoned before
	abandoned bool      // set in settle

	// What net/http has reported. A RoundTripper may report nothing.
	traced, connected, wroteHeaders, metProxy atomic.Bool
}

// try sends the request to l. The error is errAgain if another try is allowed.
func (f *forwarding) try(in *http.Request, l *leader) (*http.Response, error) {
	a := &attempt{f: f, leader: l}
	a.ctx, a.cancel = context.WithCancel(in.Context()) // which ends with the client's request
	carrier, custom := l.conns.choose(in)
	out := a.buildRequest(in, custom)
	mark := out.Header.Get(markHeader)
	resp, err := a.send(carrier, out)
	if err == nil && resp.Header.Get(refusedHeader) != mark {
		f.mayHaveRun = true
		return a.acceptAnswer(resp), nil
	}

	whole := a.body == nil || a.body.withdraw()
	again := whole
	switch {
	case err == nil:
		resp.Body.Close()
		err = a.readRefusal(resp)
		again = whole && !errors.Is(err, errMounted)
	case a.metProxy.Load():
		err = errProxied
	case !whole, a.body == nil && a.mayHaveArrived(err):
		f.mayHaveRun = true
		f.copies++
		err = fmt.Errorf("%w: %w", errUncertain, err)
	case l.Doubt != nil:
		err = fmt.Errorf("%w: %w", err, l.Doubt)
	}
	a.cancel()
	if a.body != nil && a.body.stalled.Load() {
		f.stalls++
	}
	if again {
		err = fmt.Errorf("%w: %w", errAgain, err)
	}
	return nil, fmt.Errorf("%s: %w", l.url, err)
}

// buildRequest returns the request to the leader. in is the client's, as ReverseProxy has cleaned it.
func (a *attempt) buildRequest(in *http.Request, custom bool) *http.Request {
	f, l := a.f, a.leader
	proxied := l.proxied.Load()
	out := in.WithContext(httptrace.WithClientTrace(a.ctx, a.newTrace(custom && !proxied)))
	out.Header = maps.Clone(in.Header)
	out.URL = f.buildURL(l.url, proxied)
	out.RequestURI = ""
	out.Proto, out.ProtoMajor, out.ProtoMinor = "HTTP/1.1", 1, 1 // that of the client may be too old for Expect
	m := mark{
		want:       l.Want,
		waits:      in.Body != nil || !isSafe(in.Method),
		id:         f.id,
		patience:   time.Until(f.deadline),
		pathSum:    checksum(f.r.URL.Path),
		querySum:   checksum(f.r.URL.RawQuery),
		repeated:   listRepeated(in.Header),
		zeroLength: in.Header.Get("Content-Length") == "0",
		noEncoding: custom && in.Header.Get("Accept-Encoding") == "",
	}
	if proxied {
		m.host, out.Host = in.Host, l.url.Host
	}
	out.Header.Set(markHeader, m.String())
	out.Header.Del("Expect")
	if !m.waits {
		return out
	}
	out.Header.Set("Expect", "100-continue")
	out.Trailer = in.Trailer.Clone()
	a.body = &heldBody{
		attempt:  a,
		rest:     in.Body,
		trailer:  out.Trailer,
		patience: time.Second << min(f.stalls, 10),
		asked:    make(chan struct{}),
	}
	out.Body, out.GetBody = a.body, nil
	switch {
	case in.Body == nil:
		out.ContentLength = 1
	case in.ContentLength >= 0 && len(in.Trailer) == 0:
		out.ContentLength = in.ContentLength + 1
	default:
		out.ContentLength = -1
		out.TransferEncoding = []string{"chunked"} // or net/http reads a byte to see whether there is a body
	}
	return out
}

// buildURL returns the URL at the leader. It has the path that the client sent, because the
// leader's routers and middleware will do to it what those of this replica have done.
func (f *forwarding) buildURL(base *url.URL, proxied bool) *url.URL {
	u := *f.r.URL
	if !f.sendRewritten {
		u = *sentURL(f.r)
	}
	u.Scheme, u.Host, u.User = base.Scheme, base.Host, nil
	// If a path has a character that should be escaped, net/url escapes all of it anew, and %2F
	// becomes a slash.
	if u.RawPath != "" && u.RawPath != u.EscapedPath() && !f.sendRewritten {
		if proxied || strings.HasPrefix(u.RawPath, "//") || strings.Contains(u.RawPath, " ") {
			u.RawPath = escapeLeniently(u.RawPath)
		} else {
			u.Opaque = u.RawPath
		}
	}
	return &u
}

// escapeLeniently escapes what a path must not have, and keeps its slashes and escapes.
func escapeLeniently(path string) string {
	return strings.NewReplacer("%2F", "/", "%25", "%").Replace(url.PathEscape(path))
}

// isSafe reports whether a method only reads, by its definition. net/http repeats the same ones.
func isSafe(method string) bool {
	switch method {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return false
}

// newTrace follows the request through net/http. If checkProxy is set, the trace stops a request
// for plain HTTP that would go to a proxy, because the proxy would connect to the client's Host.
func (a *attempt) newTrace(checkProxy bool) *httptrace.ClientTrace {
	target := a.leader.url
	return &httptrace.ClientTrace{
		GetConn: func(hostPort string) {
			a.traced.Store(true)
			if checkProxy && target.Scheme == "http" && hostPort != target.Host && hostPort != target.Host+":80" {
				a.metProxy.Store(true)
				a.leader.proxied.Store(true)
				a.cancel()
			}
		},
		GotConn: func(info httptrace.GotConnInfo) {
			a.connected.Store(true)
			if a.metProxy.Load() {
				info.Conn.Close()
			}
		},
		WroteHeaders: func() { a.wroteHeaders.Store(true) },
		Got100Continue: func() {
			if a.body != nil {
				a.body.release()
			}
		},
	}
}

// send waits for the header of the answer. A machine that is down answers nothing at all, so send
// also ends when the request has waited too long, or when the cell has replaced the leader.
func (a *attempt) send(carrier http.RoundTripper, out *http.Request) (*http.Response, error) {
	f, l := a.f, a.leader
	defer context.AfterFunc(l.Outdated, a.abandonIfUnsent)()
	defer time.AfterFunc(time.Until(f.deadline), a.abandonIfUnsent).Stop()
	if a.body == nil {
		defer context.AfterFunc(l.Replaced, a.abandon)()
	} else {
		// The former leader may still have the answer, but it takes no more of a body.
		defer l.AfterReplaced(f.h.wait(), a.abandon)()
		defer l.AfterReplaced(serving.Silence, func() {
			if f.body.pending() {
				a.abandon()
			}
		})()
	}
	resp, err := carrier.RoundTrip(out)
	a.settle.Do(func() {})
	if l.Outdated.Err() != nil {
		l.conns.closeIdle()
	}
	if a.abandoned {
		if err == nil {
			resp.Body.Close()
		}
		return nil, errAbandoned
	}
	return resp, err
}

// abandonIfUnsent abandons a request that the leader cannot have begun.
func (a *attempt) abandonIfUnsent() {
	unsent := a.traced.Load() && !a.connected.Load()
	if a.body != nil {
		unsent = a.body.withdraw()
	}
	if unsent {
		a.abandon()
	}
}

func (a *attempt) abandon() {
	a.settle.Do(func() {
		a.abandoned = true
		a.cancel()
		if a.body != nil && !a.body.withdraw() && a.f.body.pending() {
			// RoundTrip does not return while it waits for the client's body.
			_ = http.NewResponseController(a.f.w).SetReadDeadline(longAgo)
		}
	})
}

// mayHaveArrived reports whether the leader may have got a request whose RoundTrip failed with err.
func (a *attempt) mayHaveArrived(err error) bool {
	if a.traced.Load() {
		return a.connected.Load()
	}
	var op *net.OpError
	return !errors.As(err, &op) || op.Op != "dial"
}

// readRefusal returns why the leader has refused the request, and prepares the next try.
func (a *attempt) readRefusal(resp *http.Response) error {
	reason := resp.Header.Get(reasonHeader)
	switch {
	case reason == reasonNotRewritten && !a.f.sendRewritten && isRewritten(a.f.r):
		a.f.sendRewritten = true
		return errors.New("it wants the URL as this replica has rewritten it")
	case reason != "":
		return errMounted
	case a.leader.Doubt != nil:
		return a.leader.Doubt
	}
	return errRefused
}

// acceptAnswer ties the rest of an answer to the leadership.
func (a *attempt) acceptAnswer(resp *http.Response) *http.Response {
	if a.body != nil {
		a.body.release() // middleware at the leader may have begun the answer without 100 Continue
	}
	conn := resp.Body
	if resp.StatusCode == http.StatusSwitchingProtocols {
		stop := context.AfterFunc(a.leader.Replaced, func() { conn.Close() })
		context.AfterFunc(a.ctx, func() { stop() })
		return resp
	}
	resp.Body = &answerBody{conn, a.leader, a.cancel}
	return resp
}

// heldBody is the body of a request that must not be executed twice: goAhead, then the client's body.
type heldBody struct {
	attempt  *attempt
	rest     io.Reader   // nil if the client sent no body
	trailer  http.Header // of the request to the leader
	patience time.Duration

	state   atomic.Int32
	asked   chan struct{} // closed by release
	once    sync.Once
	stalled atomic.Bool // patience ran out
}

const (
	bodyWaits int32 = iota
	bodyGoes
	bodyWithdrawn
)

// release lets the body go, because the leader has asked for it.
func (b *heldBody) release() { b.once.Do(func() { close(b.asked) }) }

// withdraw reports whether nothing was sent and nothing will be.
func (b *heldBody) withdraw() bool {
	return b.state.CompareAndSwap(bodyWaits, bodyWithdrawn) || b.state.Load() == bodyWithdrawn
}

func (b *heldBody) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if b.state.Load() != bodyGoes {
		if !b.awaitRelease() || !b.state.CompareAndSwap(bodyWaits, bodyGoes) {
			return 0, errWithdrawn
		}
		p[0] = goAhead
		return 1, nil
	}
	if b.rest == nil {
		return 0, io.EOF
	}
	n, err := b.rest.Read(p)
	if err == io.EOF && b.trailer != nil {
		maps.Copy(b.trailer, b.attempt.f.r.Trailer)
	}
	return n, err
}

// awaitRelease holds the body back from a RoundTripper that does not wait for 100 Continue, and
// reports whether the body may go. net/http does not notice a broken connection during this time,
// so the wait has a limit.
func (b *heldBody) awaitRelease() bool {
	a := b.attempt
	if a.wroteHeaders.Load() { // otherwise 100 Continue would not be reported either
		select {
		case <-b.asked:
		case <-a.ctx.Done():
		case <-time.After(b.patience):
			b.stalled.Store(true)
			return false
		}
	}
	return a.ctx.Err() == nil
}

// Close leaves the client's body open, because another leader may want it.
func (b *heldBody) Close() error { return nil }
