package chubbyhttp

import (
	"context"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
)

// serveReplica serves a request that another replica has passed on, or refuses it.
func (h *LeaderHandler) serveReplica(w http.ResponseWriter, r *http.Request, text string) {
	m, ok := parseMark(text)
	if !ok {
		refuse(w, text, "")
		return
	}
	t := h.gate.Enter(r.Context(), m.want)
	if t == nil {
		patience := h.wait()
		if m.id != 0 {
			patience = min(patience, m.patience)
		}
		ctx, cancel := context.WithTimeout(r.Context(), patience)
		defer cancel()
		h.gate.AwaitHandover(ctx, m.want)
		refuse(w, text, "")
		return
	}
	r = r.WithContext(r.Context()) // a copy that shares Trailer, which the server fills later
	x := newExchange(t, w, r)
	defer x.close()
	if reason := compareURL(r, m); reason != "" {
		refuse(x, text, reason)
		return
	}
	switch {
	case m.waits:
		var first [1]byte
		_, err := io.ReadFull(x.requestBody(), first[:])
		if t.Err() != nil {
			refuse(x, text, "")
			return
		}
		if err != nil || first[0] != goAhead || r.Context().Err() != nil {
			http.Error(x, "the other replica has withdrawn this request", http.StatusBadRequest)
			return
		}
	case m.id != 0:
		if !h.executed.begin(m.id) {
			http.Error(x, textUncertain, http.StatusBadGateway)
			return
		}
		defer h.executed.end(m.id)
	}
	if m.id != 0 {
		x.presetHeaders = slices.Collect(maps.Keys(w.Header()))
	}
	if m.host != "" && h.leaders.conns.hasProxy(&url.URL{Scheme: "http", Host: r.Host}) {
		r.Host = m.host // only where replicas use a proxy, because middleware has not seen this Host
	}
	restoreRequest(r, m)
	x.serve(h.next, r)
}

func refuse(w http.ResponseWriter, mark, reason string) {
	w.Header().Set(refusedHeader, mark)
	text := "this replica does not lead"
	if reason != "" {
		w.Header().Set(reasonHeader, reason)
		text = "the URL differs between the replicas"
	}
	http.Error(w, text+"; the request was not executed", http.StatusMisdirectedRequest)
}

// compareURL returns a reason to refuse r if the handler of the first replica saw another URL.
func compareURL(r *http.Request, m mark) (reason string) {
	samePath := checksum(r.URL.Path) == m.pathSum
	switch {
	case m.id == 0, samePath && checksum(r.URL.RawQuery) == m.querySum:
		return ""
	case !isRewritten(r):
		return reasonNotRewritten
	case !samePath:
		return reasonOtherPath
	}
	return "" // middleware may put a time or a random number into the query
}

// isRewritten reports whether middleware has changed the path or the query of r.
func isRewritten(r *http.Request) bool {
	sent := sentURL(r)
	return sent.Path != r.URL.Path || sent.RawQuery != r.URL.RawQuery
}

// sentURL returns the URL of r as it came over the connection.
func sentURL(r *http.Request) *url.URL {
	if r.Method == http.MethodConnect && r.URL.Path == "" {
		return r.URL
	}
	u, err := url.ParseRequestURI(r.RequestURI)
	if err != nil { // the request was made in this process
		return r.URL
	}
	return u
}

// restoreRequest undoes in r what the way between the replicas has changed.
func restoreRequest(r *http.Request, m mark) {
	r.Header = maps.Clone(r.Header)
	r.Header.Del(markHeader)
	if r.TLS != nil {
		state := *r.TLS
		state.PeerCertificates, state.VerifiedChains = nil, nil
		r.TLS = &state
	}
	if m.id != 0 {
		dropDoubledValues(r.Header, m.repeated)
	}
	if m.noEncoding && r.Header.Get("Accept-Encoding") == "gzip" {
		r.Header.Del("Accept-Encoding")
	}
	if m.waits {
		r.Header.Del("Expect")
	}
	if m.waits && r.ContentLength > 0 { // goAhead has been read
		r.ContentLength--
		r.Header.Set("Content-Length", strconv.FormatInt(r.ContentLength, 10))
		if r.ContentLength == 0 {
			r.Body = http.NoBody
			r.Header.Del("Content-Length")
		}
	}
	if m.zeroLength && r.ContentLength == 0 {
		r.Header.Set("Content-Length", "0")
	}
}

// listRepeated returns the value of mark.repeated for a header.
func listRepeated(header http.Header) (names []string) {
	for name, values := range header {
		for range len(values) - 1 {
			names = append(names, name)
		}
	}
	return names
}

// dropDoubledValues removes values that middleware has added on this replica, if it had added the
// same values on the first replica. It removes only copies, so a forged mark can hide nothing.
func dropDoubledValues(header http.Header, repeated []string) {
	more := make(map[string]int)
	for _, name := range repeated {
		more[http.CanonicalHeaderKey(name)]++
	}
	for name, values := range header {
		sent := 1 + more[name]
		added := len(values) - sent
		if added > 0 && added <= sent && slices.Equal(values[sent:], values[sent-added:sent]) {
			header[name] = values[:sent:sent]
		}
	}
}

// executedSet has the IDs of forwarded requests without a body that run or have ended lately. When
// a connection breaks, the first replica and net/http send such a request again, because they
// cannot know whether it has arrived. That copy follows at once, so a short memory is enough.
type executedSet struct {
	mu             sync.Mutex
	running        map[uint64]bool
	recent, former map[uint64]bool // recent becomes former when it has executedMax IDs
}

const executedMax = 1 << 14

// begin reports whether the request is new, and notes it.
func (s *executedSet) begin(id uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running[id] || s.recent[id] || s.former[id] {
		return false
	}
	if s.running == nil {
		s.running = make(map[uint64]bool)
	}
	s.running[id] = true
	return true
}

func (s *executedSet) end(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.running, id)
	if s.recent == nil || len(s.recent) == executedMax {
		s.recent, s.former = make(map[uint64]bool), s.recent
	}
	s.recent[id] = true
}
