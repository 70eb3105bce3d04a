package rest

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

// chubby's requests to external stores, such as S3, use HTTP/1.1 even if the store offers HTTP/2.
func TestClientUsesHTTP1EvenIfServerOffersHTTP2(t *testing.T) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { io.WriteString(w, q.Proto) }))
	s.EnableHTTP2 = true
	s.StartTLS()
	defer s.Close()
	transport := Transport()
	transport.TLSClientConfig = s.Client().Transport.(*http.Transport).TLSClientConfig
	defer transport.CloseIdleConnections()
	q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, s.URL, nil)
	if err != nil {
		t.Fatal(err)
	}
	// HTTP/2 would keep reusing a dead connection after a request times out.
	if a, err := Do(WithoutRedirects(http.Client{Transport: transport}), q); err != nil || string(a.Body) != "HTTP/1.1" {
		t.Errorf("%+v, %v; want HTTP/1.1, where each request has its connection", a, err)
	}
}
