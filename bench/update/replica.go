package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
	"github.com/chubbygo/chubby/internal/transport"
)

const (
	replicaArgument = "-replica"
	nameFile        = "name"               // the file with the addresses that the service's name resolves to
	sampleInterval  = 2 * time.Millisecond // how often a leader reports that it still leads
)

// message is one line of JSON from a replica to the driver.
type message struct {
	Lead string `json:",omitempty"` // the fencing token of a leader, or "" to say that the replica is ready
	At   int64  // when the replica led, in nanoseconds of the machine's clock
}

// fileResolver is a TCP network that looks the service's name up in nameFile instead of DNS.
type fileResolver struct{ transport.TCP }

func (fileResolver) LookupHost(_ context.Context, name string) (hook.Hosts, error) {
	b, err := os.ReadFile(nameFile)
	if err != nil {
		return nil, &net.DNSError{Err: err.Error(), Name: name}
	}
	return strings.Fields(string(b)), nil
}

// runReplica is the main function of a replica. It takes part in one election until it gets
// SIGTERM.
func runReplica(addr string, out io.Writer) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	_, port, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	node, err := chubby.Open(chubby.Options{
		ID:      addr,
		Listen:  addr,
		Join:    []string{"orders:" + port},
		Expect:  replicas,
		Secret:  make([]byte, 32),
		Logger:  slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Network: fileResolver{},
	})
	if err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1) // the driver is gone
	}()
	messages := make(chan message)
	go func() {
		for enc := json.NewEncoder(out); ; {
			_ = enc.Encode(<-messages) // this fails only if the driver is gone
		}
	}()
	go func() {
		if node.WaitReady(ctx) == nil {
			messages <- message{}
		}
	}()
	err = node.RunLeader(ctx, "/orders/leader", nil, func(ctx context.Context, l *chubby.Leadership) error {
		sequencer := l.Sequencer().String()
		for tick := time.NewTicker(sampleInterval); ; <-tick.C {
			at := time.Now().UnixNano()
			if ctx.Err() != nil {
				tick.Stop()
				return nil
			}
			messages <- message{Lead: sequencer, At: at}
		}
	})
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	return errors.Join(err, node.Close())
}
