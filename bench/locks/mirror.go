//go:build linux

package main

import (
	"context"
	"log/slog"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	_ "github.com/jackc/pgx/v5/stdlib" // for the mirror's URL

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/contrib/witness"
	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
)

// trialTime covers a new replica's wait for its vote. A crash before that costs the replica's lease.
const trialTime = 15 * time.Second

// mirrorSystem is a cell of one or two replicas that find each other in PostgreSQL, which is the only server.
// A and B are those replicas.
func mirrorSystem(name string, replicas int) system {
	s := system{
		name:           name,
		lease:          tunedLease,
		servers:        1,
		stopSignal:     syscall.SIGINT,
		restartsHolder: replicas == 1,
		findServer:     findPostgres,
		prepareServer:  preparePostgres,
		lock:           lockWithMirror,
	}
	if replicas > 1 {
		s.warmUp = trialTime
	}
	return s
}

func lockWithMirror(ctx context.Context, j job) (grant, error) {
	url := "postgres://postgres@" + j.Servers[0] + ":5432/postgres?sslmode=disable"
	if err := createMirrorTable(ctx, url); err != nil {
		return grant{}, err
	}
	node := must(chubby.Open(chubby.Options{
		ID:             j.Host,
		Listen:         j.Host + ":" + chubbyPort,
		Mirror:         must(witness.OpenMirror(url + "#locks")),
		Secret:         []byte(chubbySecret),
		ReleaseOnCrash: true,
		Logger:         slog.Default(),
	}))
	return lockChubby(ctx, node.Client) // Its Close closes the node.
}

func createMirrorTable(ctx context.Context, url string) error {
	conn, err := pgconn.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return conn.Exec(ctx, sqlwitness.Schema).Close()
}
