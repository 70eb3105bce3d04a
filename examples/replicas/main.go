// Command replicas is a service of three processes. One of them works, and the others wait to take
// over.
//
//	go build -o bin/ ./examples/replicas
//	cd bin
//	for id in a b c; do ./replicas $id 2>$id.log & done
//
// The leader prints a line every second, with the number of its process. End it with kill -9 and
// that number, and another process continues with a larger fencing token: on Linux at once,
// elsewhere within 3 s. docs/guide.md has a whole service.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
)

func main() {
	// On three machines, put their addresses here and add a Secret to the options below.
	peers := map[string]string{"a": "127.0.0.1:7201", "b": "127.0.0.1:7202", "c": "127.0.0.1:7203"}
	if len(os.Args) != 2 || peers[os.Args[1]] == "" {
		log.Fatal("usage: replicas a|b|c")
	}
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) // keep running if the log's reader exits
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1], peers, ".", os.Stdout); err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

// run runs one process of the service until ctx ends.
func run(ctx context.Context, id string, peers map[string]string, dir string, out io.Writer) error {
	node, err := chubby.Open(chubby.Options{
		ID:     id,
		Listen: peers[id],
		Peers:  peers,
		// Keep this directory: without its data, the others do not recognize the process.
		Dir:            filepath.Join(dir, "state-"+id),
		ReleaseOnCrash: true,            // on Linux, a killed leader is replaced at once
		SessionLease:   2 * time.Second, // elsewhere after this time; 12 s by default
		Logger:         slog.Default(),
	})
	if err != nil {
		return err
	}
	defer node.Close() // the next leader need not wait for the lease
	return node.RunLeader(ctx, "/service/leader", []byte(id), func(ctx context.Context, l *chubby.Leadership) error {
		for {
			fmt.Fprintf(out, "%s works: process %d, fencing token %v\n", id, os.Getpid(), l.Sequencer())
			select {
			case <-ctx.Done(): // ctx ends before another process can lead
				return ctx.Err()
			case <-time.After(time.Second):
			}
		}
	})
}
