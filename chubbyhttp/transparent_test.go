package chubbyhttp

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var (
	transparentSeed  = flag.Uint64("transparent.seed", 1, "seed of TestToLeaderIsTransparent")
	transparentCases = flag.Int("transparent.cases", 0, "cases of TestToLeaderIsTransparent; 0 for the default")
)

// A handler behind ToLeader sees the same request as without it, and its client gets the same
// response, except for the differences that the documentation of ToLeader lists.
func TestToLeaderIsTransparent(t *testing.T) {
	cases := 200
	if runsManyCases() {
		cases = 600
	}
	synctest.Test(t, func(t *testing.T) {
		sites := startTwinSites(t)
		rnd := rand.New(rand.NewPCG(*transparentSeed, 0))
		for n := range cmp.Or(*transparentCases, cases) {
			c := randomTwinCase(rnd)
			if difference := sites.compare(c); difference != "" {
				t.Fatalf("-transparent.seed %d, case %d: %s\nall features: %v\nneeded features: %v",
					*transparentSeed, n, difference, c, sites.shrink(c))
			}
		}
	})
}

// twinCase maps features of a request, its middleware and its handler to their values. Without any
// feature, it is a GET over HTTP/1 that gets an empty 200.
type twinCase map[string]string

var twinFeatures = map[string][]string{
	// The client:
	"versions": allVersions[1:],
	"method":   {"POST", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PROPFIND"},
	"path":     {"/a%2Fb", "/a//../b/", "/{x}%2F", "/%C3%A4;v=1", "/?", "/?x=1;y&z=%zz"},
	"header": {
		"Connection:X-Caller", "Connection:close", "Te:trailers", "Cookie:a=1; b=2", "X-Empty:", "Accept-Encoding:gzip",
		"Accept:text/event-stream", "Range:bytes=1-5", "Range:bytes=9999999-", `If-None-Match:"7"`, "Idempotency-Key:7",
	},
	"upload":  {"1", "3000", "65536", "70000", "300000"},
	"framing": {"chunks", "trailer"},
	"expect":  {"100-continue"},

	"middleware": {"recovery", "recovery", "held status", "no Unwrap", "buffer", "deadline"},

	// The handler. It reads the whole body, because the response to an unread upload races with the
	// end of its connection, also without ToLeader. See TestRefusalOfLargeUploadReachesClient.
	"read":     {"form"},
	"hints":    {"102", "103"},
	"status":   {"201", "204", "302", "304", "401", "413", "421", "503"},
	"type":     {"text/event-stream", "none", "guess"},
	"response": {"1", "3000", "70000", "300000"},
	"write":    {"flush", "length", "copy", "file", "trailer", "undeclared trailer"},
	"end":      {"panic", "early panic", "break", "cancel", "upgrade"},
}

var twinData = bytes.Repeat([]byte("<html>+\r\n"), 40_000)

func randomTwinCase(rnd *rand.Rand) twinCase {
	for {
		c := twinCase{}
		for _, name := range slices.Sorted(maps.Keys(twinFeatures)) {
			if rnd.IntN(2) == 0 {
				c[name] = pick(rnd, twinFeatures[name]...)
			}
		}
		if c.isValid() {
			return c
		}
	}
}

func (c twinCase) number(name string) int {
	n, _ := strconv.Atoi(c[name])
	return n
}

func (c twinCase) is(name string, values ...string) bool { return slices.Contains(values, c[name]) }

func (c twinCase) isValid() bool { return !c.isImpossible() && !c.isDocumentedLimit() }

// isImpossible reports whether HTTP or the middleware cannot do what the case asks for.
func (c twinCase) isImpossible() bool {
	return c["upload"] == "" && c["framing"]+c["expect"]+c["read"] != "" ||
		c["upload"] != "" && c["method"] == "HEAD" ||
		c.hasNoBody() && c.is("write", "trailer", "undeclared trailer") ||
		c["end"] == "upgrade" && (c.is("versions", "2/1", "2/2") || c["header"] == "Connection:close") ||
		c.is("middleware", "no Unwrap", "buffer") && c.is("end", "upgrade", "break") ||
		c["middleware"] == "buffer" && (c["hints"] != "" || c["end"] == "cancel")
}

// isDocumentedLimit reports whether the documentation of ToLeader says that the case may differ.
func (c twinCase) isDocumentedLimit() bool {
	return c["end"] == "upgrade" && c["method"]+c["upload"] != "" ||
		c.is("end", "panic", "break", "cancel") && (c.hasNoBody() || c.is("write", "length", "file")) ||
		c["middleware"] == "buffer" && c.is("write", "trailer", "undeclared trailer")
}

func (c twinCase) hasNoBody() bool { return c["method"] == "HEAD" || c.is("status", "204", "304") }

// mayDiffer reports whether the documentation of ToLeader allows a fact to differ at a host.
func (c twinCase) mayDiffer(host, fact string) bool {
	switch fact {
	case "saw X-Forwarded-For", "saw X-Forwarded-Host", "saw X-Forwarded-Proto":
		return true
	case "saw Connection", "saw Expect", "got Connection":
		return host == "standby"
	case "got Content-Length":
		return host == "standby" && (c.is("status", "204", "304") || !c.is("write", "length", "file"))
	case "got body": // Go's HTTP/2 client fails on the Content-Length, which HTTP/1 between the replicas drops
		return host == "standby" && c["versions"] == "2/1" && c.is("status", "204", "304") && c["write"] == "length"
	case "got Content-Type":
		return host == "standby" && c["status"] == "304"
	}
	return false
}

// twinSites has a site for each pair of HTTP versions. They serve one request at a time.
type twinSites struct {
	byVersions map[string]*pipedSite
	current    atomic.Pointer[twinRun]
}

func startTwinSites(t *testing.T) *twinSites {
	s, node := &twinSites{byVersions: map[string]*pipedSite{}}, openNode(t)
	for _, versions := range allVersions {
		s.byVersions[versions] = site{
			next: func(w http.ResponseWriter, r *http.Request) { s.current.Load().serve(w, r) },
			around: func(h http.Handler) http.Handler {
				return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					w.Header().Add("Vary", "Origin")
					identifyCaller(s.current.Load().wrap(h)).ServeHTTP(w, r)
				})
			},
		}.startPiped(t, node.Client, versions)
	}
	return s
}

// compare describes the first fact in which the leader or the standby differs from the bare handler.
func (s *twinSites) compare(c twinCase) (difference string) {
	want := s.run(c, "bare")
	for _, host := range []string{"leader", "standby"} {
		got := s.run(c, host)
		// A standby turns a panic before the response into 502.
		panicked := host == "standby" && want["got status"] == "[error]" && got["got status"] == "[502]"
		for _, fact := range slices.Concat(slices.Sorted(maps.Keys(want)), slices.Sorted(maps.Keys(got))) {
			switch {
			case want[fact] == got[fact], c.mayDiffer(host, fact), panicked && strings.HasPrefix(fact, "got"):
			case fact == "left a file" && got[fact] == "[false]": // net/http leaves it after a panic
			default:
				return fmt.Sprintf("%s: bare %s, %s %s", fact, want[fact], host, got[fact])
			}
		}
	}
	return ""
}

// shrink returns a case that differs too, with fewer features.
func (s *twinSites) shrink(c twinCase) twinCase {
	for _, name := range slices.Sorted(maps.Keys(c)) {
		smaller := maps.Clone(c)
		delete(smaller, name)
		if smaller.isValid() && s.compare(smaller) != "" {
			return s.shrink(smaller)
		}
	}
	return c
}

// run sends the case's request to a host, and returns what the handler saw and the client got.
func (s *twinSites) run(c twinCase, host string) map[string]string {
	x := &twinRun{twinCase: c, received: make(chan struct{}), returned: make(chan struct{})}
	s.current.Store(x)
	client := s.byVersions[cmp.Or(c["versions"], allVersions[0])].client
	if c["end"] == "early panic" {
		client.CloseIdleConnections() // on a used connection, the client would repeat the request
	}
	x.ask(client, host)
	// The handler may learn only 50 ms later that its client has left, because net/http drains a closed
	// response for that long. synctest.Wait alone would let no time pass.
	select {
	case <-x.returned:
	case <-time.After(5 * time.Second): // longer than the handler waits for anything
		x.note("handler", "has not returned")
	}
	synctest.Wait()
	x.note("calls", x.calls.Load())
	if file := x.file.Load(); file != nil {
		x.note("left a file", os.Remove(*file) == nil)
	}
	facts := map[string]string{}
	for fact, value := range x.facts.Range {
		facts[fact.(string)] = value.(string)
	}
	delete(facts, "got Date")
	return facts
}

// twinRun is one request of a case.
type twinRun struct {
	twinCase
	facts    sync.Map
	received chan struct{}          // closed when the client has the header of the response
	returned chan struct{}          // closed when the first call of the handler has ended
	calls    atomic.Int64           // of the handler
	file     atomic.Pointer[string] // the temporary file of the handler's form
}

func (x *twinRun) note(fact string, values ...any) { x.facts.Store(fact, fmt.Sprintf("%v", values[:])) }

func (x *twinRun) wrap(h http.Handler) http.Handler {
	switch x.twinCase["middleware"] {
	case "recovery":
		return recoverPanics(h)
	case "held status":
		return holdStatus(h)
	case "no Unwrap":
		return hideDeadlines(h)
	case "buffer":
		return bufferResponse(h)
	case "deadline":
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), time.Hour)
			defer cancel()
			h.ServeHTTP(w, r.WithContext(ctx))
		})
	}
	return h
}

func (x *twinRun) serve(w http.ResponseWriter, r *http.Request) {
	c := x.twinCase
	if x.calls.Add(1) == 1 {
		defer close(x.returned)
	}
	_, hasDeadline := r.Context().Deadline()
	x.note("saw request", r.Method, r.Host, r.RequestURI, r.URL, r.ContentLength, hasDeadline)
	for name, values := range r.Header {
		x.note("saw "+name, values)
	}
	if c["read"] == "form" {
		x.note("saw form", r.ParseMultipartForm(0))
		if f, _, err := r.FormFile("f"); err == nil {
			x.note("saw file", describeBody(f))
			name := f.(*os.File).Name()
			x.file.Store(&name)
			f.Close()
		}
	}
	x.note("saw body", describeBody(r.Body))
	x.note("saw trailer", r.Trailer)
	if c["hints"] != "" {
		w.Header().Set("Link", "</style.css>")
		w.WriteHeader(c.number("hints"))
	}
	w.Header()["Set-Cookie"] = []string{"a=1", "b=2"}
	w.Header().Set("Etag", `"7"`)
	switch c["type"] {
	case "guess":
	case "none":
		w.Header()["Content-Type"] = nil
	default:
		w.Header().Set("Content-Type", cmp.Or(c["type"], "text/csv"))
	}
	switch data := twinData[:c.number("response")]; {
	case c["end"] == "early panic":
		panic("before the response")
	case c["end"] == "upgrade":
		upgradeAndSend(w, data)
	case c["write"] == "file":
		http.ServeContent(w, r, "", time.Unix(1e9, 0), bytes.NewReader(data))
	default:
		x.writeResponse(w, data)
		x.endResponse(w, r)
	}
}

func (x *twinRun) writeResponse(w http.ResponseWriter, data []byte) {
	c := x.twinCase
	switch c["write"] {
	case "length":
		w.Header().Set("Content-Length", fmt.Sprint(len(data)))
	case "trailer":
		w.Header().Set("Trailer", "X-Sum")
	}
	w.WriteHeader(cmp.Or(c.number("status"), http.StatusOK))
	if c["write"] == "copy" {
		io.Copy(w, struct{ io.Reader }{bytes.NewReader(data)})
	} else {
		w.Write(data)
	}
	if c["end"] != "" || c.is("write", "flush", "undeclared trailer") {
		if err := http.NewResponseController(w).Flush(); err == nil && c["end"] != "" && !closesSoon(x.received) {
			x.note("flush", "held back")
		}
	}
	switch c["write"] {
	case "trailer":
		w.Header().Set("X-Sum", "7")
	case "undeclared trailer":
		w.Header().Set(http.TrailerPrefix+"X-Sum", "7")
	}
}

func (x *twinRun) endResponse(w http.ResponseWriter, r *http.Request) {
	switch x.twinCase["end"] {
	case "panic":
		panic("during the response")
	case "break":
		http.NewResponseController(w).SetWriteDeadline(expiredDeadline)
	case "cancel":
		x.note("saw the client leave", closesSoon(r.Context().Done()))
	}
}

func closesSoon(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	case <-time.After(time.Second):
		return false
	}
}

func describeBody(r io.Reader) string {
	sum := crc32.NewIEEE()
	n, err := io.Copy(sum, r)
	if err != nil {
		return "error"
	}
	return fmt.Sprint(n, " bytes with the checksum ", sum.Sum32())
}

func (x *twinRun) ask(client http.RoundTripper, host string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		Got1xxResponse: func(code int, header textproto.MIMEHeader) error {
			if code != http.StatusContinue { // a standby's client may get it in addition
				x.note("got hints", code, header)
			}
			return nil
		},
	})
	resp, err := client.RoundTrip(x.newRequest(ctx, host))
	close(x.received)
	if err != nil {
		x.note("got status", "error")
		return
	}
	defer resp.Body.Close()
	x.note("got status", resp.StatusCode)
	for name, values := range resp.Header {
		x.note("got "+name, values)
	}
	if x.twinCase["end"] != "cancel" {
		x.note("got body", describeBody(resp.Body))
		x.note("got trailer", resp.Trailer)
	}
}

func (c twinCase) newRequest(ctx context.Context, host string) *http.Request {
	r, _ := http.NewRequestWithContext(ctx, c["method"], "http://"+host, nil)
	r.Host = "shop.example"
	r.URL.Opaque, r.URL.RawQuery, r.URL.ForceQuery = strings.Cut(c["path"], "?")
	// HTTP/2 has no Connection header.
	if name, value, ok := strings.Cut(c["header"], ":"); ok && (name != "Connection" || !c.is("versions", "2/1", "2/2")) {
		r.Header.Set(name, value)
	}
	if c["end"] == "upgrade" {
		r.Header.Add("Connection", "Upgrade")
		r.Header.Set("Upgrade", "echo")
	}
	if data := twinData[:c.number("upload")]; len(data) > 0 {
		if c["read"] == "form" {
			r.Header.Set("Content-Type", formType)
			data = formWithFile(data)
		}
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(data)), int64(len(data))
	}
	if c["framing"] != "" {
		r.ContentLength = -1
	}
	if c["framing"] == "trailer" {
		r.Trailer = http.Header{"X-Sum": {"7"}}
	}
	if c["expect"] != "" {
		r.Header.Set("Expect", c["expect"])
	}
	return r
}
