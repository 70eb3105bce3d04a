package chubbyhttp

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/serving"
)

// lookout knows who leads at a path. It begins to watch when it is first asked, and ends with the
// client or by close.
type lookout struct {
	client *chubby.Client
	path   string
	ctx    context.Context
	stop   context.CancelFunc
	begin  sync.Once
	wg     sync.WaitGroup
	conns  conns // copied for each leader; set before the first question

	now     atomic.Pointer[leader]
	started context.CancelFunc // outdates the first value of now
}

// leader is what is known of the present leader.
type leader struct {
	serving.Leader
	url     *url.URL    // nil if Err is set
	conns   conns       // to this leader alone
	proxied atomic.Bool // an HTTP proxy reads the requests, and takes their Host for its target
}

func newLookout(client *chubby.Client, path string) *lookout {
	o := &lookout{client: client, path: path}
	o.ctx, o.stop = context.WithCancel(context.Background())
	first := serving.Leader{Err: errors.New("the cell has not said yet who leads")}
	first.Outdated, o.started = context.WithCancel(context.Background())
	o.now.Store(&leader{Leader: first})
	return o
}

// leader returns what is known now.
func (o *lookout) leader() *leader {
	o.begin.Do(func() {
		o.wg.Go(func() { serving.Watch(o.ctx, o.client, o.path, o.update) })
	})
	return o.now.Load()
}

func (o *lookout) update(known serving.Leader) {
	l := &leader{Leader: known}
	if l.Err == nil {
		l.url, l.Err = parseAddr(l.Value)
	}
	if l.Err == nil {
		l.conns = o.conns.clone()
		l.proxied.Store(l.conns.hasProxy(l.url))
	}
	// The server of a former leader would wait in Shutdown for connections that were never used.
	o.now.Swap(l).conns.closeIdle()
	o.started()
}

func (o *lookout) close() {
	o.stop()
	o.begin.Do(func() { o.update(serving.Leader{Err: chubby.ErrClosed}) })
	o.wg.Wait()
}

// parseAddr returns the base URL that a leader has published.
func parseAddr(value string) (*url.URL, error) {
	text, isURL := value, strings.Contains(value, "://")
	if !isURL {
		text = "http://" + value
	}
	u, err := url.Parse(text)
	valid := err == nil &&
		(u.Scheme == "http" || u.Scheme == "https") &&
		u.Hostname() != "" &&
		(u.Port() != "" || isURL) &&
		strings.TrimSuffix(text, "/") == u.Scheme+"://"+u.Host
	if !valid {
		return nil, fmt.Errorf("the leader has published %q; use host:port, http://host:port or https://host:port", value)
	}
	return &url.URL{Scheme: u.Scheme, Host: u.Host}, nil
}
