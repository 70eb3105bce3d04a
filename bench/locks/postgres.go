//go:build linux

package main

import (
	"context"
	"errors"
	"log"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/chubbygo/chubby/bench/internal/netns"
)

// The client library has no signal for a lost lock. So the holder reads from its connection all the
// time, and also pings the server. A short lease shortens both times, so that a holder that is cut
// off gives up before the server drops it.
const (
	postgresPingInterval = time.Second
	postgresPingTimeout  = 5 * time.Second
)

// These settings make the server drop the connection of an unreachable machine after 12, 3 and 2 s.
// With the defaults of Linux that takes more than two hours. Less than 2 s is not possible for an
// idle connection: the wait before the first probe and the wait for its response are whole seconds.
const (
	postgresKeepalives12s = "tcp_keepalives_idle=4 tcp_keepalives_interval=2 tcp_keepalives_count=4 " +
		"tcp_user_timeout=12000"
	postgresKeepalives3s = "tcp_keepalives_idle=1 tcp_keepalives_interval=1 tcp_keepalives_count=2 " +
		"tcp_user_timeout=3000"
	postgresKeepalives2s = "tcp_keepalives_idle=1 tcp_keepalives_interval=1 tcp_keepalives_count=1 " +
		"tcp_user_timeout=2000"
)

// postgresSystem is PostgreSQL with pg_advisory_lock. The settings apply to the server's side of
// the connection.
func postgresSystem(name string, lease time.Duration, settings string) system {
	return system{
		name:          name,
		lease:         lease,
		servers:       1,
		stopSignal:    syscall.SIGINT, // the "fast" shutdown, which is the default of pg_ctl
		findServer:    findPostgres,
		prepareServer: preparePostgres,
		lock:          func(ctx context.Context, j job) (grant, error) { return lockPostgres(ctx, j, lease, settings) },
	}
}

// findPostgres returns the server's program in the place where Debian installs it.
func findPostgres() (string, error) {
	const pattern = "/usr/lib/postgresql/*/bin/postgres"
	found := must(filepath.Glob(pattern))
	if len(found) == 0 {
		return "", errors.New("there is no " + pattern)
	}
	return found[len(found)-1], nil
}

func preparePostgres(j job) []string {
	binDir := filepath.Dir(must(findPostgres()))
	asPostgres := func(program string, args ...string) []string { // PostgreSQL refuses to run as root
		setpriv := []string{"setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"}
		return append(append(setpriv, filepath.Join(binDir, program)), args...)
	}
	if _, err := os.Stat(filepath.Join(j.dataDir(), "PG_VERSION")); err != nil {
		execute("chown", "postgres:", j.dataDir())
		execute(asPostgres("initdb", "--no-sync", "--auth=trust", j.dataDir())...)
		rule := "host all all " + netns.Subnet + " trust\n"
		check(os.WriteFile(filepath.Join(j.dataDir(), "pg_hba.conf"), []byte(rule), 0o600))
	}
	return asPostgres("postgres", "-D", j.dataDir(), "-h", j.Host, "-k", "")
}

func lockPostgres(ctx context.Context, j job, lease time.Duration, settings string) (grant, error) {
	conn, err := pgconn.Connect(ctx, "user=postgres port=5432 host="+j.Servers[0]+" "+settings)
	if err != nil {
		return grant{}, err
	}
	if err := conn.Exec(ctx, "select pg_advisory_lock(1)").Close(); err != nil {
		conn.Close(ctx)
		return grant{}, err
	}
	holding, stopHolding := context.WithCancel(ctx)
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		log.Print(watchPostgres(holding, conn, lease))
		stopHolding()
		conn.Close(ctx) // the lock ends with the connection
	}()
	return grant{
		belief: func() belief {
			if holding.Err() != nil {
				return lost
			}
			return held
		},
		release: func() {
			stopHolding()
			<-closed
		},
	}, nil
}

// watchPostgres returns when ctx ends, the connection breaks, or a ping times out.
func watchPostgres(ctx context.Context, conn *pgconn.PgConn, lease time.Duration) error {
	callWithTimeout := func(call func(context.Context) error, timeout time.Duration) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return call(ctx)
	}
	for {
		err := callWithTimeout(conn.WaitForNotification, min(postgresPingInterval, lease/3))
		if ctx.Err() != nil || !pgconn.Timeout(err) {
			return err
		}
		if err := callWithTimeout(conn.Ping, min(postgresPingTimeout, lease/2)); err != nil {
			return err
		}
	}
}
