package chubbyhttp

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var streamMiddleware = map[string]func(http.Handler) http.Handler{"plain": nil, "recovery": ignorePanics}

// A streaming handler lets the leadership move however it notices the end, no cut response looks whole,
// and a POST runs once and gets a status.
func TestOpenStreamsDoNotBlockHandover(t *testing.T) {
	inSample := newSample(11, 1)
	for _, via := range allRoutes {
		for _, middleware := range []string{"plain", "recovery"} {
			streams := listStreams(via, inSample)
			t.Run(fmt.Sprint(via, " ", middleware), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := site{next: serveStreams(t.Context(), streams), around: streamMiddleware[middleware]}
					handOverStreams(t, via.start(t, s), streams)
				})
			})
		}
	}
}

func handOverStreams(t *testing.T, s routedSite, streams []*openStream) {
	for i, c := range streams {
		go c.receive(t.Context(), s.client, fmt.Sprint("http://", s.host, "?", i))
	}
	time.Sleep(1030 * time.Millisecond) // between two events
	for _, c := range streams {
		if c.runs.Load() != 1 || c.returned.Load() {
			t.Errorf("%v: the handler does not run before the handover", c)
		}
	}
	s.handOver(t)
	time.Sleep(5 * time.Second) // time for a wrong repetition
	for _, c := range streams {
		switch {
		case !c.returned.Load():
			t.Errorf("%v: the handler still runs", c)
		case c.looksWhole.Load():
			t.Errorf("%v: the cut response looks whole", c)
		case c.isPost() && c.runs.Load() > 1:
			t.Errorf("%v: the POST ran twice", c)
		case c.isPost() && !c.gotStatus.Load():
			t.Errorf("%v: the POST got no status", c)
		}
	}
}

// openStream is a response that does not end by itself.
type openStream struct {
	style   string // how the handler writes, and how it notices the end; see serve
	pace    string // see produceEvents
	request string // "get", a GET for "events", or a POST whose body is "read", "unread" or still "open"

	runs                            atomic.Int64
	returned, gotStatus, looksWhole atomic.Bool
}

// lateEvents has the paces that become idle, and how many events each sends after the term.
var lateEvents = map[string]int{"twice": 2, "once": 1, "large": 1, "never": 0}

func listStreams(via route, inSample func() bool) (streams []*openStream) {
	for style := range strings.FieldsSeq("context write flush notify gin read copy content proxy") {
		for pace := range strings.FieldsSeq("often stalled rarely twice once large never") {
			for request := range strings.FieldsSeq("get events read unread open") {
				c := &openStream{style: style, pace: pace, request: request}
				if (style != "read" || request == "open") && !c.mayBlock(via) && inSample() {
					streams = append(streams, c)
				}
			}
		}
	}
	return streams
}

func (c *openStream) String() string { return c.style + " " + c.pace + " " + c.request }

func (c *openStream) isPost() bool { return c.request != "get" && c.request != "events" }

// mayBlock reports whether the handler has no way to notice the end, because it ignores its context and
// becomes idle too soon or gets no CloseNotify. Cutting its response sooner would lose the bytes that
// TestLateWritesReachTheClient protects.
func (c *openStream) mayBlock(via route) bool {
	usesCloseNotify := c.style == "notify" || c.style == "gin"
	// CloseNotify works only once an HTTP/1 server has read or discarded the body.
	bodyRemains := c.request == "open" || c.request == "unread" && via != directHTTP1
	if usesCloseNotify && bodyRemains && via.reachesLeaderByHTTP1() {
		return true
	}
	late, becomesIdle := lateEvents[c.pace]
	return becomesIdle && late < c.countNeededEvents(via)
}

// countNeededEvents returns how many events the handler may need after the term to notice the end.
func (c *openStream) countNeededEvents(via route) int {
	switch {
	case c.style == "context" || c.style == "read":
		return 0
	case !via.reachesLeaderByHTTP1():
		if c.style == "gin" {
			return 3
		}
		return 2
	case c.style == "content" || c.style == "copy" && c.pace == "large":
		if c.isPost() {
			return 2
		}
		return 1
	case c.style == "notify" && c.request == "unread": // CloseNotify then fires with the end of the term
		return 0
	case c.style == "gin" && c.request == "unread":
		return 1
	case c.style == "flush":
		return 2
	}
	return 3
}

// receive sends the request, and reads the response.
func (c *openStream) receive(ctx context.Context, conns *http.Transport, url string) {
	resp, err := conns.RoundTrip(c.newRequest(ctx, url))
	if err != nil {
		return
	}
	defer resp.Body.Close()
	c.gotStatus.Store(true)
	if c.pace == "stalled" {
		// ReverseProxy waits for a mutex during its first write, so blocking that write would stop the clock.
		io.CopyN(io.Discard, resp.Body, 32<<10)
		<-ctx.Done()
		return
	}
	_, err = io.Copy(io.Discard, resp.Body)
	c.looksWhole.Store(err == nil && resp.StatusCode == http.StatusOK)
}

func (c *openStream) newRequest(ctx context.Context, url string) *http.Request {
	method, body := "POST", io.Reader(strings.NewReader("prompt"))
	switch c.request {
	case "get", "events":
		method, body = "GET", nil
	case "open":
		upload, w := io.Pipe()
		go io.WriteString(w, "prompt")
		context.AfterFunc(ctx, func() { upload.Close() })
		body = upload
	}
	r, _ := http.NewRequestWithContext(ctx, method, url, body)
	if c.request != "get" {
		r.Header.Set("Accept", "text/event-stream")
	}
	return r
}

// produceEvents sends the first event at once, and further events until the test ends, or as lateEvents
// says. The events of "large" and "stalled" exceed the server's buffers.
func (c *openStream) produceEvents(test, term context.Context, events chan<- []byte) {
	defer close(events)
	event, pause := make([]byte, 600), 3*time.Second
	if c.pace == "large" || c.pace == "stalled" {
		event = make([]byte, 16<<10)
	}
	if c.pace == "often" || c.pace == "stalled" {
		pause = 200 * time.Millisecond
	}
	late, becomesIdle := lateEvents[c.pace]
	for sent := 0; !becomesIdle || sent <= late; sent++ {
		select {
		case events <- event:
		case <-test.Done():
			return
		}
		if becomesIdle {
			<-term.Done()
		}
		time.Sleep(pause)
	}
	<-test.Done()
}

// serveStreams returns a handler for the stream whose index is the query. A repeated request gets 204.
func serveStreams(test context.Context, streams []*openStream) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		i, _ := strconv.Atoi(r.URL.RawQuery)
		if streams[i].runs.Add(1) > 1 {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		defer streams[i].returned.Store(true)
		streams[i].serve(test, w, r)
	}
}

func (c *openStream) serve(test context.Context, w http.ResponseWriter, r *http.Request) {
	events := make(eventSource)
	go c.produceEvents(test, r.Context(), events)
	switch c.request {
	case "read":
		io.Copy(io.Discard, r.Body)
	case "open":
		http.NewResponseController(w).EnableFullDuplex()
	}
	w.Header().Set("Content-Type", "text/event-stream")
	switch c.style {
	case "gin": // looks at CloseNotify only between two events
		for gone := watchClose(w); len(gone) == 0 && test.Err() == nil; {
			w.Write(<-events)
			w.(http.Flusher).Flush()
		}
	case "copy":
		io.Copy(w, events)
	case "content":
		http.ServeContent(w, r, "", time.Time{}, io.NewSectionReader(events, 0, 1<<40))
	case "proxy":
		proxy := httputil.ReverseProxy{Transport: events, ErrorLog: log.New(io.Discard, "", 0)}
		proxy.Rewrite = func(*httputil.ProxyRequest) {}
		proxy.ServeHTTP(w, r)
	default:
		c.writeEvents(w, r, events)
	}
}

// writeEvents stops only for the one sign of the end that the stream's style names.
func (c *openStream) writeEvents(w http.ResponseWriter, r *http.Request, events eventSource) {
	var done <-chan struct{}
	var gone <-chan bool
	switch c.style {
	case "context":
		done = r.Context().Done()
	case "notify":
		gone = watchClose(w)
	case "read":
		// After "Expect: 100-continue", Go 1.27 sends no header while a read of the body is blocked.
		w.(http.Flusher).Flush()
		failed := make(chan struct{})
		go func() { io.Copy(io.Discard, r.Body); close(failed) }()
		done = failed
	}
	for {
		select {
		case <-done:
			return
		case <-gone:
			return
		case event, ok := <-events:
			_, writeErr := w.Write(event)
			flushErr := http.NewResponseController(w).Flush()
			if !ok || c.style == "write" && writeErr != nil || c.style == "flush" && flushErr != nil {
				return
			}
		}
	}
}

func watchClose(w http.ResponseWriter) <-chan bool {
	return w.(interface{ CloseNotify() <-chan bool }).CloseNotify()
}

// eventSource is a file or a backend that ignores the request's context.
type eventSource chan []byte

func (s eventSource) Read(p []byte) (int, error) {
	if event, ok := <-s; ok {
		return copy(p, event), nil
	}
	return 0, io.ErrUnexpectedEOF
}

func (s eventSource) ReadAt(p []byte, _ int64) (int, error) { return s.Read(p) }

func (s eventSource) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusOK, ContentLength: -1, Body: io.NopCloser(s)}, nil
}

// After a handover has interrupted a handler whose response was complete, the client's next requests
// do not inherit a cancelled context from the HTTP/1 connection.
func TestRequestsAfterAnInterruptedStreamSucceed(t *testing.T) {
	for middleware, around := range streamMiddleware {
		for _, request := range []string{"GET", "HEAD", "POST", "POST unread"} {
			shop := site{next: flushAfterResponse, around: around}
			directHTTP1.run(t, middleware+" "+request, shop, func(t *testing.T, s routedSite) {
				method, body, _ := strings.Cut(request, " ")
				s.fetch(method, "/", body)
				s.handOver(t)
				time.Sleep(time.Second) // a server pauses before it closes the connection
				for range 3 {
					if got, want := s.fetch("POST", "/next", "order"), (reply{200, "<nil>", true}); got != want {
						t.Errorf("a later request got %+v, want %+v", got, want)
					}
				}
			})
		}
	}
}

// flushAfterResponse completes its response, and then flushes for longer than Drain. If the request has
// a body, it stops with its context. For /next, it responds with the error of its context.
func flushAfterResponse(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/next" {
		fmt.Fprint(w, r.Context().Err())
		return
	}
	w.Header().Set("Content-Length", "4")
	io.WriteString(w, "done")
	for range 10 {
		w.(http.Flusher).Flush()
		time.Sleep(900 * time.Millisecond)
		if r.ContentLength > 0 && r.Context().Err() != nil {
			return
		}
	}
}

// A late response to a request with an unread body says that its connection closes, so that the
// client sends its next POST on another connection.
func TestLateResponseAnnouncesClosedConnection(t *testing.T) {
	respondLate := func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusNoContent)
		<-r.Context().Done()
		time.Sleep(time.Millisecond)
	}
	for middleware, around := range streamMiddleware {
		directHTTP1.run(t, middleware, site{next: respondLate, around: around}, func(t *testing.T, s routedSite) {
			time.AfterFunc(time.Second, s.leader.stop)
			resp, err := s.send("POST", "leader/", strings.NewReader("{}"))
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusNoContent || !resp.Close {
				t.Errorf("got %d with Close %v, want 204 with Close", resp.StatusCode, resp.Close)
			}
		})
	}
}
