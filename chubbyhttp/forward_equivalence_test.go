package chubbyhttp

import (
	"bytes"
	"crypto/sha256"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"strconv"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/test/slow"
)

var (
	sameSeed     = flag.Uint64("same.seed", 1, "seed of TestRandomRequestsSurviveForwarding")
	sameRequests = flag.Int("same.requests", 60, "requests for each pair of protocols in TestRandomRequestsSurviveForwarding")
)

// A random HTTP request gets the same response whether it is sent straight to the application
// leader or forwarded there by another replica.
func TestRandomRequestsSurviveForwarding(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	node := openNode(t)
	for i, tt := range []struct {
		name         string
		tls          bool
		client, hop  int // HTTP versions from client to replica, and from follower to leader
		roundTripper bool
	}{
		{"plain", false, 1, 1, false},
		{"plain with RoundTripper", false, 1, 1, true},
		{"1 then 2", true, 1, 2, false},
		{"2 then 1", true, 2, 1, false},
		{"2 then 2", true, 2, 2, false},
		{"2 then 2 with RoundTripper", true, 2, 2, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			seen := make(chan string, 10)
			s := site{tls: tt.tls, around: mountForTenants, next: func(w http.ResponseWriter, r *http.Request) {
				seen <- describeRequest(r)
				answerAtRandom(w, r)
			}}
			leader, follower := s.startPair(t, node.Client)
			follower.Transport = leader.newTransport(t, tt.hop)
			if tt.roundTripper {
				follower.RoundTripper, follower.Transport = opaque{follower.Transport}, nil
			}
			client := leader.newTransport(t, tt.client)
			client.DisableCompression = true
			seeds := rand.New(rand.NewPCG(*sameSeed, uint64(i)))
			for range *sameRequests {
				seed := seeds.Uint64()
				var got [2]string
				for j, at := range []*process{leader, follower} {
					got[j] = describeAnswer(client, randomRequest(seed, at.server.URL))
					for len(seen) > 0 {
						got[j] += "next saw " + <-seen
					}
				}
				// The doc comment of ToLeader lists the differences that are allowed.
				if got[0] != got[1] || strings.Count(got[0], "next saw") != 1 {
					t.Fatalf("-same.seed %d: at the leader:\n%s\nat the follower:\n%s", *sameSeed, got[0], got[1])
				}
			}
		})
	}
}

// opaque wraps a RoundTripper, so that a type assertion to *http.Transport fails.
type opaque struct{ http.RoundTripper }

// mountForTenants wraps h in middleware that adds headers, strips URL prefixes and rewrites URLs.
func mountForTenants(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Access-Control-Allow-Origin", "https://shop.example")
		w.Header().Add("Vary", "Origin")
		w.Header().Set("X-Frame-Options", "DENY")
		r.Header.Add("X-List", "middleware")
		r.Header.Add("X-Middleware", "yes")
		first, rest, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
		switch first {
		case "orders":
			http.StripPrefix("/orders", h).ServeHTTP(w, r)
		case "a", "b":
			r.URL.Path, r.URL.RawPath = "/"+rest, ""
			r.URL.RawQuery += "&tenant=" + first
			r.Header.Set("X-Tenant", first)
			h.ServeHTTP(w, r)
		default:
			h.ServeHTTP(w, r)
		}
	})
}

func pick[T any](rnd *rand.Rand, from ...T) T { return from[rnd.IntN(len(from))] }

func randomChunks(rnd *rand.Rand) (chunks [][]byte) {
	for range rnd.IntN(4) {
		chunk := bytes.Repeat([]byte(pick(rnd, "<html>", "+", "\x00\xff", "\r\n")), pick(rnd, 1, 7, 3000, 20_000))
		chunks = append(chunks, chunk)
	}
	return chunks
}

func randomRequest(seed uint64, base string) *http.Request {
	rnd := rand.New(rand.NewPCG(seed, 0))
	u, _ := url.Parse(base)
	u.Opaque = pick(rnd, "/x", "/orders", "/a", "/b")
	for range 1 + rnd.IntN(3) {
		u.Opaque += "/" + pick(rnd, "orders", "a", "b", "7", "a%2Fb", "%41", "..", "", "%C3%A4", "a;b=c", "a+b%20c", "{x}%2F")
	}
	u.RawQuery = pick(rnd, "", "", "a=1&a=2", "x=1;y&z=%zz", "q=a+b%20c")
	u.ForceQuery = rnd.IntN(8) == 0
	r := &http.Request{
		Method: pick(rnd, "GET", "GET", "HEAD", "OPTIONS", "POST", "POST", "PUT", "PATCH", "DELETE", "PROPFIND"),
		URL:    u,
		Host:   pick(rnd, "shop.example", "shop.example:8443", "[::1]:80"),
		Header: http.Header{"X-Seed": {fmt.Sprint(seed)}},
	}
	for range rnd.IntN(6) {
		header := pick(rnd,
			"X-List: one", "X-List: middleware", "X-Empty: ", "Authorization: Bearer a/b+c", "Accept-Encoding: br",
			"Accept-Encoding: gzip", "Content-Type: text/plain", "X-Forwarded-For: 192.0.2.9", "X-Forwarded-Proto: ws",
			"X-Forwarded-Host: front", "Forwarded: for=x", "User-Agent: ", "Range: bytes=0-1", "Idempotency-Key: 7")
		name, value, _ := strings.Cut(header, ": ")
		r.Header.Add(name, value)
	}
	var parts []io.Reader
	for _, chunk := range randomChunks(rnd) {
		parts = append(parts, bytes.NewReader(chunk))
		r.ContentLength += int64(len(chunk))
	}
	if len(parts) == 0 || r.Method == "HEAD" {
		r.ContentLength = 0
		return r
	}
	r.Body = io.NopCloser(io.MultiReader(parts...))
	if rnd.IntN(2) == 0 {
		r.ContentLength = -1
		if rnd.IntN(2) == 0 {
			r.Trailer = http.Header{"X-Checksum": {fmt.Sprint(rnd.Int())}}
		}
	}
	if rnd.IntN(5) == 0 {
		r.Header.Set("Expect", "100-continue")
	}
	return r
}

func describeRequest(r *http.Request) string {
	body, err := io.ReadAll(r.Body)
	header := r.Header.Clone()
	header.Del("Expect")
	return fmt.Sprintf("%s %s %q %q %q %q\n%q\nlength %d, read %d %x %v, trailer %q\n",
		r.Method, r.Host, r.RequestURI, r.URL.Path, r.URL.RawPath, r.URL.RawQuery,
		header, r.ContentLength, len(body), sha256.Sum256(body), err, r.Trailer)
}

func answerAtRandom(w http.ResponseWriter, r *http.Request) {
	seed, _ := strconv.ParseUint(r.Header.Get("X-Seed"), 10, 64)
	rnd := rand.New(rand.NewPCG(seed, 1))
	sometimes := func() bool { return rnd.IntN(4) == 0 }
	if sometimes() {
		w.Header().Set("Link", "</style.css>; rel=preload")
		w.WriteHeader(http.StatusEarlyHints)
	}
	if sometimes() {
		w.Header().Del("X-Frame-Options")
	}
	if sometimes() {
		w.Header().Add("Vary", "Cookie")
		w.Header()["Set-Cookie"] = []string{"a=1", "b=2"}
	}
	// Always set Content-Type. If the body is written in parts, whether net/http guesses a type
	// depends on the HTTP version.
	w.Header()["Content-Type"] = pick(rnd, nil, []string{"text/event-stream"}, []string{"application/json"})
	code := pick(rnd, 200, 200, 201, 204, 302, 304, 404, 421, 502, 503)
	if code == http.StatusNotModified {
		w.Header().Del("Content-Type") // as an HTTP/1 server does
	}
	hasBody := code != 204 && code != 304 && r.Method != "HEAD"
	trailer := hasBody && sometimes()
	if trailer {
		w.Header().Set("Trailer", "X-Sum")
	}
	w.WriteHeader(code)
	if !hasBody {
		return
	}
	for _, chunk := range randomChunks(rnd) {
		w.Write(chunk)
		if sometimes() {
			w.(http.Flusher).Flush()
		}
	}
	if trailer {
		w.Header().Set("X-Sum", "7")
	}
}

func describeAnswer(client http.RoundTripper, r *http.Request) string {
	var early string
	trace := &httptrace.ClientTrace{Got1xxResponse: func(code int, header textproto.MIMEHeader) error {
		if code != http.StatusContinue {
			early += fmt.Sprintf("%d %q\n", code, header)
		}
		return nil
	}}
	resp, err := client.RoundTrip(r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	resp.Header.Del("Date")
	// The server adds Content-Length only if the whole response is ready in time.
	resp.Header.Del("Content-Length")
	return fmt.Sprintf("%s%d %q\nread %d %x %v, trailer %q\n",
		early, resp.StatusCode, resp.Header, len(body), sha256.Sum256(body), err, resp.Trailer)
}
