// Package rest asks the HTTP servers that keep registers.
package rest

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// bodyMax is how much of an answer is read. A register's value has less than 1 KiB, and Kubernetes adds its own fields.
const bodyMax = 64 << 10

// Answer is all of an HTTP response.
type Answer struct {
	Status int
	Header http.Header
	Body   []byte
}

// Refusal returns err with the time for which the server asks to be left alone, if it names one. A cell
// finds that by the method RetryAfter.
func (a *Answer) Refusal(err error) error {
	text := a.Header.Get("Retry-After")
	if seconds, bad := strconv.ParseUint(text, 10, 31); bad == nil {
		return throttled{err, time.Duration(seconds) * time.Second}
	}
	until, bad := http.ParseTime(text)
	if bad != nil {
		return err
	}
	now, bad := http.ParseTime(a.Header.Get("Date")) // the server's clock may differ from this one
	if bad != nil {
		now = time.Now()
	}
	return throttled{err, until.Sub(now)}
}

type throttled struct {
	error
	wait time.Duration
}

func (e throttled) Unwrap() error             { return e.error }
func (e throttled) RetryAfter() time.Duration { return e.wait }

// ConnectTime bounds the making of a connection, which goes on when its request is given up.
const ConnectTime = 10 * time.Second

// Transport returns one for a register. It speaks HTTP/1.1 only: a request that gets no answer in time then takes its connection with
// it. One HTTP/2 connection would serve all requests, and after it has broken silently they would all wait for an answer on it.
func Transport() *http.Transport {
	only := new(http.Protocols)
	only.SetHTTP1(true)
	return &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         (&net.Dialer{Timeout: ConnectTime}).DialContext,
		Protocols:           only,
		IdleConnTimeout:     30 * time.Second,
		TLSHandshakeTimeout: ConnectTime,
		DisableCompression:  true, // proxies that compress change the ETag
	}
}

// Direct returns a copy of a client that follows no redirects. What they lead to may be no register, and would get the credentials.
func Direct(c http.Client) *http.Client {
	c.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &c
}

// Do sends a request and returns all of the answer, whatever its status is. The context of the request bounds the whole call.
func Do(c *http.Client, q *http.Request) (*Answer, error) {
	r, err := c.Do(q)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(io.LimitReader(r.Body, bodyMax+1))
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", q.Method, q.URL.Redacted(), err)
	}
	if len(body) > bodyMax {
		return nil, fmt.Errorf("%s %s: %w", q.Method, q.URL.Redacted(), errors.New("the answer has more than 64 KiB, so it is not a register's; correct the address"))
	}
	return &Answer{r.StatusCode, r.Header, body}, nil
}

// Plain returns the text of a server for an error: on one line, and not too long.
func Plain(text string) string {
	text = strings.Join(strings.FieldsFunc(text, func(c rune) bool { return unicode.IsSpace(c) || !unicode.IsPrint(c) }), " ")
	if len(text) > 300 {
		text = strings.ToValidUTF8(text[:300], "") + "..."
	}
	return text
}
