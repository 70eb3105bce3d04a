//go:build linux

package main

import (
	"context"
	"log"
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

// mirrorSystem is a cell of one to three replicas that find each other in PostgreSQL, which is the
// only server. A and B are replicas. A starts first, so it is the Raft leader.
func mirrorSystem(name string, replicas int, releaseOnCrash bool) system {
	s := system{
		name:           name,
		lease:          tunedLease,
		servers:        1,
		stopSignal:     syscall.SIGINT,
		replicas:       replicas,
		voters:         replicas,
		findServer:     findPostgres,
		prepareServer:  preparePostgres,
		lock:           lockWithMirror,
		releaseOnCrash: releaseOnCrash,
	}
	if replicas > 1 {
		s.warmUp = trialTime
	}
	if replicas == 2 && !releaseOnCrash {
		s.voters = 1
	}
	return s
}

func lockWithMirror(ctx context.Context, j job) (grant, error) {
	if err := createMirrorTable(ctx, databaseURL(j)); err != nil {
		return grant{}, err
	}
	node := openReplica(j)
	go reportVoters(node)
	for { // A lost cell fails the call. Like RunLeader, keep the node and call again.
		g, err := lockChubby(ctx, node.Client) // Its Close closes the node.
		if err == nil {
			return g, nil
		}
		log.Print(err)
		check(node.Err())
		time.Sleep(retryPause)
	}
}

// runIdleReplica runs a replica that locks nothing, until the run ends.
func runIdleReplica(j job) {
	separateSharedMemory(j)
	openReplica(j)
	time.Sleep(time.Hour)
}

func openReplica(j job) *chubby.Node {
	return must(chubby.Open(chubby.Options{
		ID:             j.Host,
		Listen:         j.Host + ":" + chubbyPort,
		Mirror:         must(witness.OpenMirror(databaseURL(j) + "#locks")),
		Secret:         []byte(chubbySecret),
		ReleaseOnCrash: systemNamed(j.System).releaseOnCrash,
		Logger:         slog.Default(),
	}))
}

// reportVoters prints eventLeads until the process exits. The run cannot ask through a remote
// client, because a remote client's session changes how a pair recovers.
func reportVoters(node *chubby.Node) {
	for range time.Tick(500 * time.Millisecond) {
		var voters uint64
		if status := node.Status(); status.LeaderID == status.ID {
			for _, m := range status.Members {
				if m.Voter {
					voters++
				}
			}
		}
		printEvent(eventLeads, voters)
	}
}

func databaseURL(j job) string {
	return "postgres://postgres@" + j.Servers[0] + ":5432/postgres?sslmode=disable"
}

func createMirrorTable(ctx context.Context, url string) error {
	conn, err := pgconn.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return conn.Exec(ctx, sqlwitness.Schema).Close()
}
