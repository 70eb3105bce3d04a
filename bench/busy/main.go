// Busy checks that a cell with default options works inside a service at full load.
//
// It starts three processes on loopback. Each has a node that campaigns and writes, and serves HTTP
// requests that compute for 4 ms. Then it keeps requests in flight to all three. The elected process
// must stay leader, and writes must succeed on every node. Finally the elected process is killed, and
// another process must become leader within 30 s, under the same load.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
)

const (
	members   = 3
	nextLimit = 30 * time.Second // how long an election may take, at the start and after the kill
)

var (
	requests   = flag.Int("requests", 30, "HTTP requests in flight, for each processor of each member")
	goroutines = flag.Int("goroutines", 0, "goroutines that compute without end, for each processor of each member")
	processors = flag.Int("processors", 1, "GOMAXPROCS of each member")
	length     = flag.Duration("for", 30*time.Second, "how long the elected process must lead under load")
	kill       = flag.Bool("kill", true, "kill the elected process afterwards, and wait for the next")
	attempts   = flag.Int("attempts", 1, "fail only if so many runs fail; for machines that have other work")
	verbose    = flag.Bool("v", false, "show the logs of the members")
	asMember   = flag.Bool("member", false, "be one of the three processes; the program passes this to itself")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if *asMember {
		log.Fatal(runMember())
	}
	if flag.NArg() > 0 || *requests < 0 || *goroutines < 0 || *processors < 1 || *attempts < 1 || *length <= 0 {
		log.Fatal("busy takes no arguments and no negative numbers; -processors, -attempts and -for must be above 0")
	}
	for range *attempts {
		err := runOnce()
		if err == nil {
			return
		}
		log.Print("FAIL: ", err)
	}
	os.Exit(1)
}

// event is a line of a member's output; see member.go.
type event struct {
	member      int
	what, value string
}

// cell is the three processes, and what they have reported. One goroutine uses it.
type cell struct {
	processes [members]*child.Process
	events    chan event

	urls    [members]string
	leader  int // the process that began to lead last; -1 if none has
	stops   int // how often a process lost the leadership or exited
	writes  [members]int
	slowest [members]string // the last report of slow responses
}

func runOnce() error {
	dir, err := os.MkdirTemp("", "chubby-busy-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithCancel(context.Background())
	var background sync.WaitGroup
	defer background.Wait()
	defer cancel() // kills the processes, and ends the load
	c := &cell{events: make(chan event), leader: -1}
	if err := c.start(ctx, dir, &background); err != nil {
		return err
	}
	if !c.follow(nextLimit, func() bool { return c.leader >= 0 && min(c.writes[0], c.writes[1], c.writes[2]) > 0 }) {
		return errors.New("the cell does not start, even without load")
	}

	var served, waited atomic.Int64
	for i, url := range c.urls {
		fmt.Fprintln(c.processes[i].Stdin) // starts the goroutines that compute
		for range *requests * *processors {
			background.Go(func() { sendRequests(ctx, url, &served, &waited) })
		}
	}
	c.follow(*length/2, func() bool { return c.stops > 0 })
	c.writes = [members]int{} // Writes counted so far may have begun before the load.
	c.follow(*length/2, func() bool { return c.stops > 0 })
	mean := time.Duration(waited.Load() / max(served.Load(), 1)).Round(time.Millisecond)
	log.Printf("%d requests in %v each; writes in the second half %v; slow answers %q", served.Load(), mean, c.writes, c.slowest)
	switch {
	case c.stops > 0:
		return errors.New("the elected process had to stop")
	case min(c.writes[0], c.writes[1], c.writes[2]) == 0:
		return errors.New("a node got no write through")
	case !*kill:
		return nil
	}

	dead, died := c.leader, time.Now()
	if err := c.processes[dead].Signal(os.Kill); err != nil {
		return err
	}
	if !c.follow(nextLimit, func() bool { return c.leader != dead }) {
		return fmt.Errorf("nobody leads %v after the kill", nextLimit)
	}
	log.Printf("the next process led after %v", time.Since(died).Round(100*time.Millisecond))
	return nil
}

// start starts the processes. They are killed when ctx is canceled.
func (c *cell) start(ctx context.Context, dir string, background *sync.WaitGroup) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	addrs, err := child.FreeAddrs(members)
	if err != nil {
		return err
	}
	var peers []string
	for i, addr := range addrs {
		peers = append(peers, fmt.Sprintf("n%d=%s", i, addr))
	}
	for i, addr := range addrs {
		p := exec.CommandContext(ctx, self, "-member", fmt.Sprint("-goroutines=", *goroutines))
		p.Env = []string{
			fmt.Sprint("GOMAXPROCS=", *processors), fmt.Sprint("CHUBBY_ID=n", i), "CHUBBY_LISTEN=" + addr,
			"CHUBBY_PEERS=" + strings.Join(peers, ","), "CHUBBY_DIR=" + filepath.Join(dir, fmt.Sprint("n", i)),
		}
		if *verbose {
			p.Stderr = os.Stderr
		}
		report := func(line string) {
			what, value, _ := strings.Cut(line, " ")
			select {
			case c.events <- event{i, what, value}:
			case <-ctx.Done():
			}
		}
		c.processes[i], err = child.Start(p, child.Options{OnLine: report, OnExit: func(error) { report(eventStops) }})
		if err != nil {
			return err
		}
		background.Go(func() { <-c.processes[i].Done })
	}
	return nil
}

// follow records the members' events until done returns true. It returns false if d passes first.
func (c *cell) follow(d time.Duration, done func() bool) bool {
	for end := time.After(d); !done(); {
		select {
		case <-end:
			return false
		case e := <-c.events:
			switch e.what {
			case eventServes:
				c.urls[e.member] = e.value
			case eventLeads:
				c.leader = e.member
			case eventStops:
				c.stops++
			case eventWrote:
				c.writes[e.member]++
			case eventSlow:
				c.slowest[e.member] = e.value
			}
		}
	}
	return true
}

// sendRequests keeps one request in flight until ctx ends. It counts the responses and their time.
func sendRequests(ctx context.Context, url string, served, waited *atomic.Int64) {
	client := &http.Client{Transport: new(http.Transport)}
	defer client.CloseIdleConnections()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		log.Fatal(err)
	}
	for ctx.Err() == nil {
		began := time.Now()
		answer, err := client.Do(request)
		if err != nil {
			time.Sleep(100 * time.Millisecond) // The process may have been killed.
			continue
		}
		_ = answer.Body.Close() // It is empty.
		served.Add(1)
		waited.Add(int64(time.Since(began)))
	}
}
