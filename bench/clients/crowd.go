//go:build unix

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/clock"
)

// crowdArgument makes this program a part of the crowd: addresses follow.
const crowdArgument = "be-clients"

const (
	crowdMost = 4000            // clients of one process, with three connections each
	crowdWait = 2 * time.Minute // for the last client
)

// secret is that of a cell whose streams are to be secured.
var secret = []byte("a secret for a cell of a benchmark")

// comeBack kills all members at once, while each client has a lock, starts them again, and tells when the clients work again.
func (d *driver) comeBack(dir string) (err error) {
	var crowd []*process
	defer func() {
		for _, p := range crowd {
			err = errors.Join(err, p.stop())
		}
	}()
	parts := (d.clients + crowdMost - 1) / crowdMost
	for i := range parts {
		p, err := startProcess(fmt.Sprint("clients ", i), crowdArgument, strings.Join(d.addrs, ","))
		if err != nil {
			return err
		}
		crowd = append(crowd, p)
	}
	// all asks all processes at once; %d is the number of each.
	all := func(question string, answer func(i int) []any) error {
		faults := make([]error, len(crowd))
		var wg sync.WaitGroup
		for i, p := range crowd {
			wg.Go(func() { faults[i] = p.ask(fmt.Sprintf(question, i), answer(i)...) })
		}
		wg.Wait()
		return errors.Join(faults...)
	}
	done := func(int) []any { return []any{new(bool)} }
	began := time.Now()
	if err := all(fmt.Sprintf("open %%d %d", d.clients/parts), done); err != nil {
		return err
	}
	fmt.Printf("%d clients have a lock each after %v\n", d.clients/parts*parts, time.Since(began).Round(100*time.Millisecond))
	for _, n := range d.nodes {
		n.kill()
	}
	time.Sleep(time.Second) // what was killed needs a moment to be started again
	if err := all("call %d", done); err != nil {
		return err
	}
	used := make([]int64, len(crowd))
	if err := all("cpu %d", func(i int) []any { return []any{&used[i]} }); err != nil {
		return err
	}
	began = time.Now()
	for i, n := range d.nodes {
		if d.nodes[i], err = startNode(n.id, dir, d.peers); err != nil {
			return err
		}
	}
	if err := d.nodes[0].ask("ready", new(bool)); err != nil {
		return err
	}
	fmt.Printf("the cell is back after %v\n", time.Since(began).Round(10*time.Millisecond))
	var firstTerm, lastTerm int
	if err := d.nodes[0].ask("term", &firstTerm); err != nil {
		return err
	}
	lists := make([]string, len(crowd))
	if err := all("back %d", func(i int) []any { return []any{&lists[i]} }); err != nil {
		return err
	}
	var back []time.Duration
	for _, at := range strings.Split(strings.Join(lists, ","), ",") {
		n, err := strconv.ParseInt(at, 10, 64)
		if err != nil {
			return err
		}
		back = append(back, time.Unix(0, n).Sub(began))
	}
	slices.Sort(back)
	wall := back[len(back)-1]
	members, clients := time.Duration(0), time.Duration(0)
	for _, n := range d.nodes {
		c, err := n.cpu()
		if err != nil {
			return err
		}
		members += c
	}
	for i := range crowd {
		var now int64
		if err := crowd[i].ask("cpu 0", &now); err != nil {
			return err
		}
		clients += time.Duration(now - used[i])
	}
	at := func(share float64) time.Duration {
		return back[max(int(share*float64(len(back)))-1, 0)].Round(10 * time.Millisecond)
	}
	fmt.Printf("clients work again: 50 %% after %v, 99 %% after %v, all after %v\n", at(0.5), at(0.99), at(1))
	if err := d.nodes[0].ask("term", &lastTerm); err != nil {
		return err
	}
	fmt.Printf("%d elections meanwhile\n", lastTerm-firstTerm)
	half := max(1, runtime.NumCPU()/2)
	fmt.Printf("processor time until then: members %v, which is %v for a client, and clients %v; each side had %d times %v\n",
		members.Round(10*time.Millisecond), (members / time.Duration(len(back))).Round(10*time.Microsecond), clients.Round(10*time.Millisecond), half, wall.Round(10*time.Millisecond))
	time.Sleep(20 * time.Second) // more than a lease
	lost, shaken := make([]int, len(crowd)), make([]int, len(crowd))
	if err := all("locks %d", func(i int) []any { return []any{&lost[i], &shaken[i]} }); err != nil {
		return err
	}
	sum := func(list []int) (n int) {
		for _, x := range list {
			n += x
		}
		return n
	}
	fmt.Printf("%d sessions lost, %d locks in jeopardy meanwhile\n", sum(lost), sum(shaken))
	return nil
}

// host is a network in which a client has an address of its own: the whole of 127.0.0.0/8 is this machine.
type host struct {
	ip    net.IP
	turns turns
	clock.Clock
}

// AfterFunc rounds short waits up. A client with a lock looks at its clock 20 times a second, and 10,000 of them would need more than
// a processor for that alone. Members notice nothing of it.
func (h host) AfterFunc(d time.Duration, f func()) (stop func() bool) {
	return h.Clock.AfterFunc(max(d, time.Second), f)
}

func (h host) Listen(ctx context.Context, addr string) (net.Listener, error) {
	return new(net.ListenConfig).Listen(ctx, "tcp", addr)
}

func (h host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	c := new(politeConn)
	select {
	case h.turns.hello <- struct{}{}:
		c.turn, c.turns = h.turns.hello, h.turns
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	runtime.Gosched()
	d := net.Dialer{LocalAddr: &net.TCPAddr{IP: h.ip}}
	var err error
	if c.Conn, err = d.DialContext(ctx, "tcp", addr); err != nil {
		c.yield()
		return nil, err
	}
	return c, nil
}

// turns let few clients of a process compute their handshakes at a time. On a machine of its own, a client that is connected never waits
// for the handshakes of others. Here it would wait behind hundreds of them at each step, and its calls would time out.
type turns struct{ hello, finish chan struct{} }

// politeConn takes a turn for each half of a client's handshake: until it has written its hello, and from the member's answer until it
// has written again. One goroutine makes the handshake.
type politeConn struct {
	net.Conn
	turns   turns
	written atomic.Int32

	mu   sync.Mutex
	turn chan struct{} // in which it has an element; nil = none
}

func (c *politeConn) yield() {
	c.mu.Lock()
	turn := c.turn
	c.turn = nil
	c.mu.Unlock()
	if turn != nil {
		<-turn
	}
}

func (c *politeConn) Read(p []byte) (int, error) {
	c.yield()
	n, err := c.Conn.Read(p)
	if n > 0 && c.written.Load() == 1 {
		c.turns.finish <- struct{}{}
		runtime.Gosched()
		c.mu.Lock()
		c.turn = c.turns.finish
		c.mu.Unlock()
	}
	return n, err
}

func (c *politeConn) Write(p []byte) (int, error) {
	c.written.Add(1)
	c.yield()
	return c.Conn.Write(p)
}

func (c *politeConn) Close() error {
	c.yield()
	return c.Conn.Close()
}

// crowd is many clients in one process.
type crowd struct {
	addrs   []string
	clients []*chubby.Client
	locks   []*chubby.Lock
	back    []time.Time
	calls   sync.WaitGroup
	err     error // of a call that failed
}

func beCrowd(addrs string) error {
	debug.SetGCPercent(400)
	c := &crowd{addrs: strings.Split(addrs, ",")}
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		answer, err := c.answer(in.Text())
		if err != nil {
			answer = fmt.Sprint("error ", strings.ReplaceAll(err.Error(), "\n", "; "))
		}
		fmt.Println(answer)
	}
	return nil // its members are about to end, too: nobody waits for thousands of farewells
}

func (c *crowd) answer(question string) (answer string, err error) {
	ctx := context.Background()
	verb, rest, _ := strings.Cut(question, " ")
	switch verb {
	case "open": // its number, and how many
		var part, n int
		if _, err := fmt.Sscan(rest, &part, &n); err != nil {
			return "", err
		}
		c.clients, c.locks, c.back = make([]*chubby.Client, n), make([]*chubby.Lock, n), make([]time.Time, n)
		turns := turns{make(chan struct{}, 8), make(chan struct{}, 8)}
		return "true", eachIndex(n, func(i int) (err error) {
			o := chubby.DialOptions{Addrs: c.addrs, Secret: secret}
			if runtime.GOOS == "linux" {
				o.Network = host{net.IPv4(127, 1, byte(i/50>>8), byte(i/50)), turns, clock.System()} // as if 50 of them shared a machine
			}
			if c.clients[i], err = chubby.Dial(ctx, o); err == nil {
				c.locks[i], err = c.clients[i].Lock(ctx, fmt.Sprintf("/crowd/%d/%d", part, i))
			}
			return err
		})
	case "call": // each client makes one, which ends when it works again
		var once sync.Once
		for i := range c.clients {
			c.calls.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, crowdWait)
				defer cancel()
				if _, err := c.clients[i].Stat(ctx, "/crowd"); !errors.Is(err, chubby.ErrNotFound) { // which is an answer
					once.Do(func() { c.err = err })
				}
				c.back[i] = time.Now()
			})
		}
		return "true", nil
	case "back": // when they worked again
		c.calls.Wait()
		list := make([]string, len(c.back))
		for i, t := range c.back {
			list[i] = strconv.FormatInt(t.UnixNano(), 10)
		}
		return strings.Join(list, ","), c.err
	case "cpu":
		return strconv.FormatInt(int64(cpu()), 10), nil
	case "locks": // how many are lost, and how many were in doubt
		lost, shaken := 0, 0
		for _, l := range c.locks {
			switch {
			case l.GoneReason() != nil:
				lost++
			case l.Context().Err() != nil:
				shaken++
			}
		}
		return fmt.Sprint(lost, shaken), nil
	}
	return "", fmt.Errorf("what is %q?", question)
}
