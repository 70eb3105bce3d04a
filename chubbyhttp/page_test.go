package chubbyhttp

import (
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

const browser = "text/html,application/xhtml+xml,*/*;q=0.8"

// A node's status page reports the cell's health without a long delay, even when one or both of the
// other members are down.
func TestStatusPageShowsAllMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		leader := cell.Leader()
		for _, n := range cell.Nodes() {
			if err := n.WaitReady(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		at := (cell.Index(leader) + 1) % 3
		h := Handler("", cell.Node(at))
		want := func(when string, limit time.Duration, words ...string) {
			t.Helper()
			start := time.Now()
			text := get(h, "/", "*/*").Body.String()
			if d := time.Since(start); d > limit {
				t.Errorf("%s: the page took %v", when, d)
			}
			html := get(h, "/", browser)
			if kind := html.Header().Get("Content-Type"); kind != "text/html; charset=utf-8" {
				t.Errorf("a browser gets %s", kind)
			}
			for _, w := range words {
				if !strings.Contains(text, w) || !strings.Contains(html.Body.String(), w) {
					t.Errorf("%s: %q is not on the page\n%s\n%s", when, w, text, html.Body)
				}
			}
		}
		want("all run", 100*time.Millisecond, "HEALTHY", "cell test", "leader", leader.Status().ID)
		cell.Crash((at + 1) % 3)
		time.Sleep(time.Minute)
		// The page waits at most queryTimeout for other members, then shows what the node knows.
		want("one is down", queryTimeout, "DEGRADED", "silent")
		cell.Crash((at + 2) % 3)
		time.Sleep(time.Minute)
		want("alone", queryTimeout, "NO MAJORITY", "1 of 3 voters answer")
		cell.Restart((at + 1) % 3)
		cell.Restart((at + 2) % 3)
	})
}

// Twenty simultaneous requests for the status page make the node query the other members only once.
func TestStatusPageRequestsShareOneProbe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		cell.Leader()
		p := &statusPage{node: cell.Node(0)}
		look := func() *probeRound {
			get(http.HandlerFunc(p.servePage), "/", "")
			return p.round
		}
		// The requests must share one round of queries, so that many viewers do not overload the
		// cell. The partition makes that round last until its timeout.
		cell.Partition([]int{0}, []int{1, 2})
		start := time.Now()
		rounds := make([]*probeRound, 20)
		var wg sync.WaitGroup
		for i := range rounds {
			wg.Go(func() { rounds[i] = look() })
		}
		wg.Wait()
		if d := time.Since(start); d > queryTimeout {
			t.Errorf("they waited for %v", d)
		}
		for _, r := range append(rounds, look()) {
			if r != rounds[0] {
				t.Fatal("there were several rounds")
			}
		}
		time.Sleep(probeCacheTime + time.Millisecond)
		if look() == rounds[0] {
			t.Error("the page is old")
		}
		cell.Heal()
	})
}

// The HTML version of the status page escapes user-chosen names, while the plain-text version shows
// characters such as "<" unchanged.
func TestStatusPageEscapesNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const id = `<script>"&n0`
		n, err := chubby.Open(chubby.Options{ID: id, Cell: "<b>cell"})
		if err != nil {
			t.Fatal(err)
		}
		defer n.Close()
		if err := n.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		if text := get(Handler("", n), "/", "").Body.String(); !strings.Contains(text, id) {
			t.Errorf("as text:\n%s", text)
		}
		html := get(Handler("", n), "/", browser).Body.String()
		html = ownParts.ReplaceAllString(html, "") // remove the page's own script and style
		if strings.Contains(html, "<script") || strings.Contains(html, "<b>") || !strings.Contains(html, "&lt;script&gt;") {
			t.Errorf("in a browser:\n%s", html)
		}
	})
}
