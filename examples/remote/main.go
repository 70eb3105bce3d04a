// Command remote is an HTTP service whose cell runs in other processes. Every replica forwards its
// requests to the leader. docs/clients.md explains the settings for production. To try it:
//
//	chubby serve &
//	CHUBBY_ADDRS=localhost:8900 go run ./examples/remote &
//	curl --retry 9 --retry-connrefused localhost:8080
//
// A second replica on the same machine needs its own ports in ORDERS_HTTP and CHUBBY_HTTP.
// ORDERS_NAME names a replica, as for chubby switchover --to.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/contrib/witness"
	_ "github.com/go-sql-driver/mysql" // keep the driver of your database
	_ "github.com/jackc/pgx/v5/stdlib"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, http.HandlerFunc(showToken)); ctx.Err() == nil {
		log.Fatal(err) // exit code 1: the platform restarts the process
	}
}

// showToken stands for your own handler, which runs only on the leader.
func showToken(w http.ResponseWriter, r *http.Request) {
	fmt.Fprintln(w, chubbyhttp.Leadership(r.Context()).Sequencer())
}

// run serves orders until ctx ends. It listens only after Dial has returned, so that a replica which
// cannot reach the cell fails its health check, and does not replace a working replica.
func run(ctx context.Context, orders http.Handler) error {
	opts, err := chubby.LoadDialEnv()
	if err != nil {
		return err
	}
	if url := os.Getenv("CHUBBY_MIRROR"); url != "" && len(opts.Addrs) == 0 {
		if opts.Mirror, err = witness.OpenMirror(url); err != nil {
			return err
		}
	}
	opts.Name = os.Getenv("ORDERS_NAME")
	client, err := chubby.Dial(ctx, opts)
	if err != nil {
		return err
	}
	defer client.Close()

	metrics, err := net.Listen("tcp", cmp.Or(os.Getenv("CHUBBY_HTTP"), "localhost:8980"))
	if err != nil {
		return err
	}
	defer metrics.Close()
	go http.Serve(metrics, chubbyhttp.Metrics(client))

	const election = "/orders/leader"
	toLeader := chubbyhttp.ToLeader(client, election, orders)
	toLeader.Logger = opts.Logger
	defer toLeader.Close()
	mux := http.NewServeMux()
	mux.Handle("/", toLeader)
	mux.Handle("/chubby/livez", chubbyhttp.Livez(client))

	addr := cmp.Or(os.Getenv("ORDERS_HTTP"), "localhost:8080")
	api, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	serving, stop := context.WithCancelCause(ctx)
	go func() { stop(server.Serve(api)) }()

	if port, ok := strings.CutPrefix(addr, ":"); ok {
		host, _ := os.Hostname()
		addr = net.JoinHostPort(cmp.Or(os.Getenv("ORDERS_HOST"), host), port)
	}
	err = client.RunLeader(serving, election, []byte(addr), toLeader.Lead, chubby.Priority(0))
	soon, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	return errors.Join(err, server.Shutdown(soon))
}
