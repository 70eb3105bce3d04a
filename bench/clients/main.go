//go:build unix

// Command clients prints what a cell costs that has nothing to do: three nodes over TCP, each a process, alone, with many
// sessions of one node, of one dialled client, and of as many clients. Then each client holds a lock, and the cell leader
// changes, which must lose none.
//
//	go run ./bench/clients [-clients 1000] [-measure 30s] [-dir D] [-idle]
//	go run ./bench/clients -return [-clients 5000] [-dir D]
//	go run ./bench/clients -readers watch|tree|list [-clients 100] [-dir D]
//
// The cost is processor time, in percent of one core. All clients are in the driver's process.
//
// With -return, the cell has a secret, and each client holds a lock. All members are killed at once and started again, and it
// prints after what time the clients work again, and how many sessions were lost. That time is what a clock shows, from the members'
// start to each client's first answer, and nothing is subtracted from it.
//
// In production each client has a machine of its own. Here the three members share one half of the processors, and the clients share the
// other half. So on two processors, 5,000 clients are as much work for the members' one processor as 10,000 are for two. If the clients'
// half is saturated, the members wait for it: the result can be worse than in production, and never better. -return needs Linux.
//
// With -readers, all clients follow a tree of 100,000 keys with Watch or ObserveTree, or call List and Locks for 20,000 keys. It prints
// the members' slowest write and peak memory, and fails if a member loses its lock, there is an election, or a write takes over 2 s.
// -readers needs Linux, and with "tree" about 60 MB for each client.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/cputime"
)

func main() {
	if len(os.Args) == 5 && os.Args[1] == nodeArgument {
		if err := runNode(os.Args[2], os.Args[3], os.Args[4]); err != nil {
			fmt.Fprintln(os.Stderr, "node:", err)
			os.Exit(1)
		}
		return
	}
	if len(os.Args) == 3 && os.Args[1] == crowdArgument {
		runCrowd(os.Args[2])
		return
	}
	d := driver{}
	flag.IntVar(&d.clients, "clients", 0, "how many; 0: 1000, or 100 with -readers")
	flag.DurationVar(&d.measure, "measure", 30*time.Second, "how long processor time is taken, each time")
	idle := flag.Bool("idle", false, "measure the cell alone, and end")
	flag.BoolVar(&d.back, "return", false, "kill all members, start them again, and tell when the clients work again (Linux)")
	flag.StringVar(&d.readers, "readers", "", "let all clients read much at once: watch, tree or list (Linux)")
	dir := flag.String("dir", "", "where the nodes keep their data; empty: a temporary directory")
	flag.Parse()
	if d.clients == 0 {
		d.clients = 1000
		if d.readers != "" {
			d.clients = 100
		}
	}
	if err := d.run(*dir, *idle); err != nil {
		fmt.Fprintln(os.Stderr, "clients:", err)
		os.Exit(1)
	}
}

type driver struct {
	clients int
	measure time.Duration
	back    bool
	readers string
	nodes   []*process
	addrs   []string
	peers   string // for startNode
}

func (d *driver) run(dir string, idle bool) error {
	if dir == "" {
		temp, err := os.MkdirTemp("", "clients")
		if err != nil {
			return err
		}
		defer os.RemoveAll(temp)
		dir = temp
	}
	defer func() {
		for _, n := range d.nodes {
			_ = n.stop()
		}
	}()
	if err := d.openCell(dir); err != nil {
		return err
	}
	if d.back {
		return d.measureReturn(dir)
	}
	if d.readers != "" {
		return d.measureReaders()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Minute)
	defer cancel()
	fmt.Printf("%% of a core                          leader  others          clients\n")
	if err := d.cost("alone"); err != nil || idle {
		return err
	}
	var opened int
	if err := d.nodes[0].ask(fmt.Sprint("sessions ", d.clients), &opened); err != nil {
		return err
	}
	if err := d.cost(fmt.Sprintf("%d sessions of a node", d.clients)); err != nil {
		return err
	}
	return d.dialled(ctx)
}

// dialled measures sessions of dialled clients. Those of the node go on beside them, as they cost next to nothing.
func (d *driver) dialled(ctx context.Context) error {
	one, err := chubby.Dial(ctx, chubby.DialOptions{Addrs: d.addrs})
	if err != nil {
		return err
	}
	if err := eachIndex(d.clients, func(int) error {
		_, err := one.NewSession(ctx, chubby.SessionOptions{})
		return err
	}); err != nil {
		return errors.Join(err, one.Close())
	}
	if err := d.cost(fmt.Sprintf("and %d of one client", d.clients)); err != nil {
		return errors.Join(err, one.Close())
	}
	if err := one.Close(); err != nil {
		return err
	}

	list := make([]*chubby.Client, d.clients)
	defer func() {
		_ = eachIndex(len(list), func(i int) error {
			if list[i] == nil {
				return nil
			}
			return list[i].Close()
		})
	}()
	if err := eachIndex(len(list), func(i int) (err error) {
		list[i], err = chubby.Dial(ctx, chubby.DialOptions{Addrs: d.addrs})
		return err
	}); err != nil {
		return err
	}
	if err := d.cost(fmt.Sprintf("%d clients", d.clients)); err != nil {
		return err
	}
	if err := eachIndex(len(list), func(i int) error {
		_, err := list[i].Session(ctx)
		return err
	}); err != nil {
		return err
	}
	if err := d.cost("with a session each"); err != nil {
		return err
	}
	locks := make([]*chubby.Lock, len(list))
	if err := eachIndex(len(list), func(i int) (err error) {
		locks[i], err = list[i].Lock(ctx, fmt.Sprintf("/clients/%d", i))
		return err
	}); err != nil {
		return err
	}
	if err := d.cost("and a lock each"); err != nil {
		return err
	}
	for _, gone := range []bool{false, true} {
		if err := d.changeLeader(ctx, gone); err != nil {
			return err
		}
		time.Sleep(20 * time.Second) // more than a lease
		lost, shaken := countDisturbed(locks)
		how := "handed over"
		if gone {
			how = "gone"
		}
		fmt.Printf("cell leader %s: %d sessions lost, %d in jeopardy\n", how, lost, shaken)
		if lost+shaken > 0 {
			return errors.New("sessions were lost")
		}
	}
	return nil
}

// openCell starts three nodes and waits until they are ready.
func (d *driver) openCell(dir string) (err error) {
	if d.addrs, err = child.FreeAddrs(3); err != nil {
		return err
	}
	var peers []string
	for i, addr := range d.addrs {
		peers = append(peers, fmt.Sprintf("n%d=%s", i, addr))
	}
	d.peers = strings.Join(peers, ",")
	if d.back {
		d.peers += securedSuffix
	}
	for i := range d.addrs {
		n, err := startNode(fmt.Sprint("n", i), dir, d.peers)
		if err != nil {
			return err
		}
		d.nodes = append(d.nodes, n)
	}
	for _, n := range d.nodes {
		var ready bool
		if err := n.ask("ready", &ready); err != nil {
			return err
		}
	}
	return nil
}

// changeLeader has another node lead the cell: by a transfer, or because the leader goes.
func (d *driver) changeLeader(ctx context.Context, gone bool) error {
	for ctx.Err() == nil {
		for i, n := range d.nodes {
			if !n.isLeader() {
				continue
			}
			if gone {
				d.nodes = append(d.nodes[:i:i], d.nodes[i+1:]...)
				return n.stop()
			}
			var done bool
			return n.ask("hand over", &done)
		}
		time.Sleep(10 * time.Millisecond) // an election is on its way
	}
	return ctx.Err()
}

// cost prints what each process takes of a core, once all is quiet.
func (d *driver) cost(what string) error {
	time.Sleep(5 * time.Second)
	var before, taken []time.Duration
	look := func() (list []time.Duration, err error) {
		list = append(list, cputime.Used())
		for _, n := range d.nodes {
			c, err := n.cpuTime()
			if err != nil {
				return nil, err
			}
			list = append(list, c)
		}
		return list, nil
	}
	before, err := look()
	if err != nil {
		return err
	}
	start := time.Now()
	time.Sleep(d.measure)
	if taken, err = look(); err != nil {
		return err
	}
	share := func(i int) float64 { return 100 * (taken[i] - before[i]).Seconds() / time.Since(start).Seconds() }
	leader, others := 0.0, ""
	for i, n := range d.nodes {
		if n.isLeader() {
			leader = share(i + 1)
		} else {
			others += fmt.Sprintf("%-8.2f", share(i+1))
		}
	}
	fmt.Printf("%-36s %-7.2f %s%.2f\n", what, leader, others, share(0))
	return nil
}

// eachIndex calls f for 0 to n-1, 50 at a time, and returns the first error.
func eachIndex(n int, f func(i int) error) (err error) {
	var wg sync.WaitGroup
	var once sync.Once
	places := make(chan struct{}, 50)
	for i := range n {
		places <- struct{}{}
		wg.Go(func() {
			defer func() { <-places }()
			if e := f(i); e != nil {
				once.Do(func() { err = e })
			}
		})
	}
	wg.Wait()
	return err
}
