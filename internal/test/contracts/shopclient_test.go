package contracts

import (
	"fmt"
	"io"
	"mime/multipart"
	"net/http"
	"strings"
	"time"
)

// call is a request to a shop.
type call struct {
	name, method, path string
	header             http.Header
	body               io.Reader
	direct             bool   // the replica that gets the call also serves it
	readLimit          int    // for a response without an end; 0 for none
	want               string // the whole response
}

func postOrder(takes time.Duration) call {
	return call{
		name: "order", method: "POST", path: "/orders", want: `"tea"`,
		header: http.Header{"Content-Type": {"application/json"}},
		body:   strings.NewReader(fmt.Sprintf(`{"Item": "tea", "Takes": %d}`, takes)),
	}
}

func postUpload(takes time.Duration) call {
	const parts, partBytes = 16, 8 << 10
	body, w := io.Pipe()
	form := multipart.NewWriter(w)
	go func() {
		defer w.Close()
		defer form.Close()
		file, err := form.CreateFormFile("file", "photo")
		for i := 0; i < parts && err == nil; i++ {
			time.Sleep(takes / parts)
			_, err = file.Write(make([]byte, partBytes))
		}
	}()
	return call{
		name: "upload", method: "POST", path: "/uploads", want: fmt.Sprint(parts * partBytes),
		header: http.Header{"Content-Type": {form.FormDataContentType()}}, body: body,
	}
}

func getCatalog(takes time.Duration) call {
	return call{
		name: "file", method: "GET", path: "/catalog", want: catalog,
		header: http.Header{"X-Download-Time": {takes.String()}},
	}
}

func getEvents(takes time.Duration) call {
	want := strings.Repeat(tickEvent, int(takes/eventInterval))
	return call{
		name: "events", method: "GET", path: "/events", want: want, readLimit: len(want),
		header: http.Header{"Accept": {"text/event-stream"}},
	}
}

// send returns the status 0 if there was no response. Like a browser, it leaves an event stream open, so
// only the shop or the end of the test can end that stream.
func (s *shop) send(c call, to shopReplica) (status int, body string, err error) {
	r, err := http.NewRequestWithContext(s.test, c.method, to.url+c.path, c.body)
	if err != nil {
		return 0, "", err
	}
	r.Header = c.header
	r.Header.Set("X-Name", c.name)
	link := http.RoundTripper(s.newTransport())
	if c.direct {
		link = slowLink{link}
	}
	resp, err := link.RoundTrip(r)
	if err != nil {
		return 0, "", err
	}
	source := io.Reader(resp.Body)
	if c.readLimit > 0 {
		source = io.LimitReader(source, int64(c.readLimit))
	}
	var text strings.Builder
	_, err = io.Copy(&text, source)
	return resp.StatusCode, text.String(), err
}

// slowLink makes a download take as long as its request says. Only the link to the serving replica may be
// slow, because ReverseProxy waits for a mutex while a write blocks, and that would stop virtual time.
type slowLink struct{ http.RoundTripper }

func (l slowLink) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := l.RoundTripper.RoundTrip(r)
	if takes, _ := time.ParseDuration(r.Header.Get("X-Download-Time")); err == nil && takes > 0 {
		resp.Body = slowBody{resp.Body, takes / time.Duration(len(catalog))}
	}
	return resp, err
}

type slowBody struct {
	io.ReadCloser
	perByte time.Duration
}

func (b slowBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	time.Sleep(time.Duration(n) * b.perByte)
	return n, err
}
