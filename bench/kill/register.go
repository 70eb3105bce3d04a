package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// register is the witness of a cell of two nodes: a value that the driver keeps, and that nodes
// read and replace over HTTP, as they would an object in S3. It responds after a fixed time.
type register struct {
	delay  time.Duration // how long each response takes
	server http.Server
	served sync.WaitGroup
	port   int

	mu struct {
		sync.Mutex
		value  []byte
		writes int         // the version of the value, or 0 if there is no value
		calls  []time.Time // when each call arrived
	}
}

func newRegister(delay time.Duration) (*register, error) {
	l, err := net.Listen("tcp4", "0.0.0.0:0") // not only loopback: nodes may run in network namespaces
	if err != nil {
		return nil, err
	}
	r := &register{delay: delay, port: l.Addr().(*net.TCPAddr).Port}
	r.server.Handler = r
	r.served.Go(func() { r.server.Serve(l) }) // Serve returns when the register is closed
	return r, nil
}

func (r *register) close() error {
	defer r.served.Wait()
	return r.server.Close()
}

func (r *register) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	value, err := io.ReadAll(req.Body)
	if err != nil {
		return
	}
	arrived := time.Now()
	time.Sleep(r.delay)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.calls = append(r.mu.calls, arrived)
	tag := strconv.Itoa(r.mu.writes)
	switch {
	case req.Method == http.MethodGet && r.mu.writes == 0:
		w.WriteHeader(http.StatusNotFound)
	case req.Method == http.MethodGet:
		w.Header().Set("ETag", tag)
		w.Write(r.mu.value)
	case req.Header.Get("If-Match") != tag:
		w.WriteHeader(http.StatusPreconditionFailed)
	default:
		r.mu.value, r.mu.writes = value, r.mu.writes+1
	}
}

// countCalls returns how many calls arrived between from and to.
func (r *register) countCalls(from, to time.Time) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range r.mu.calls {
		if t.After(from) && t.Before(to) {
			n++
		}
	}
	return n
}

// waitForBothNodes waits until the value names both nodes, so that either may fail.
func (r *register) waitForBothNodes(ctx context.Context) error {
	timeout := time.After(bothNodesTimeout)
	for {
		r.mu.Lock()
		value := r.mu.value
		r.mu.Unlock()
		var v struct{ Holders []string }
		if len(value) > 0 {
			if err := json.Unmarshal(value, &v); err != nil {
				return err
			}
		}
		if len(v.Holders) == 2 {
			return nil
		}
		select {
		case <-timeout:
			return fmt.Errorf("after %v the register still does not name both nodes: %s", bothNodesTimeout, value)
		default:
		}
		if err := pause(ctx, time.Millisecond); err != nil {
			return err
		}
	}
}

// bothNodesTimeout limits waitForBothNodes. A node that has failed repeatedly must respond for 16 s
// before the register names it again, so the limit is longer than that.
const bothNodesTimeout = 30 * time.Second

// registerClient is the URL of a register. It implements chubby.Witness for a node.
type registerClient string

func (c registerClient) Load(ctx context.Context) ([]byte, string, error) {
	return c.sendRequest(ctx, http.MethodGet, "", nil)
}

func (c registerClient) Swap(ctx context.Context, version string, value []byte) error {
	if version == "" {
		version = "0"
	}
	_, _, err := c.sendRequest(ctx, http.MethodPut, version, value)
	return err
}

func (c registerClient) sendRequest(
	ctx context.Context, method, version string, value []byte,
) (_ []byte, _ string, err error) {
	req, err := http.NewRequestWithContext(ctx, method, string(c), bytes.NewReader(value))
	if err != nil {
		return nil, "", err
	}
	req.Header.Set("If-Match", version)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, "", err
	}
	defer func() { err = errors.Join(err, resp.Body.Close()) }()
	switch resp.StatusCode {
	case http.StatusOK:
		b, err := io.ReadAll(resp.Body)
		return b, resp.Header.Get("ETag"), err
	case http.StatusNotFound:
		return nil, "", nil
	}
	return nil, "", fmt.Errorf("%s of the register: %s", method, resp.Status)
}
