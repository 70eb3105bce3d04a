package main

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"runtime"
	"time"

	"github.com/chubbygo/chubby"
)

// The first words of the lines that a member prints.
const (
	eventServes = "serves" // its URL follows
	eventLeads  = "leads"
	eventStops  = "stops"
	eventWrote  = "wrote"
	eventSlow   = "slow" // the slowest response and its cause follow
)

const requestTime = 4 * time.Millisecond

// compute keeps a processor busy for d of wall-clock time, so that a faster machine gets the same
// load.
func compute(d time.Duration) {
	var block [1024]byte
	for began := time.Now(); time.Since(began) < d; {
		sum := sha256.Sum256(block[:])
		copy(block[:], sum[:])
	}
}

// runMember is one process of the service. It returns when its standard input ends.
func runMember() error {
	o, err := chubby.LoadEnv()
	if err != nil {
		return err
	}
	o.Logger = slog.New(slog.NewTextHandler(os.Stderr, nil))
	node, err := chubby.Open(o)
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Println(eventServes, "http://"+l.Addr().String())
	go func() {
		log.Fatal(http.Serve(l, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { compute(requestTime) })))
	}()
	go func() {
		log.Fatal(node.RunLeader(context.Background(), "/job", nil, func(ctx context.Context, _ *chubby.Leadership) error {
			fmt.Println(eventLeads)
			<-ctx.Done()
			fmt.Println(eventStops)
			return nil
		}))
	}()
	go writeForEver(node, "/"+o.ID)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		for range *goroutines * runtime.GOMAXPROCS(0) {
			go compute(time.Hour)
		}
	}
	return errors.New("the program that started this member has ended")
}

func writeForEver(node *chubby.Node, path string) {
	for ; ; time.Sleep(200 * time.Millisecond) {
		if _, err := node.Set(context.Background(), path, nil); err == nil {
			fmt.Println(eventWrote)
		}
		if slow := node.Status().Slow; slow.Answer > 0 {
			fmt.Println(eventSlow, slow.Answer.Round(time.Millisecond), slow.Cause)
		}
	}
}
