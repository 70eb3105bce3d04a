//go:build unix

package main

import (
	"context"
	"database/sql"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/chubbygo/chubby/fence/sqlfence"
)

// With sqlfence.NewPostgres, PostgreSQL cancels the long SQL statement of a killed leader, so that
// the next leader can write without waiting for that statement.
func TestKilledLeadersLongStatementDoesNotBlockNextLeader(t *testing.T) {
	socket := postgres(t)
	if socket == "" {
		t.Skip("PostgreSQL is not installed")
	}
	d := &database{driver: "pgx", source: "host=" + socket + " user=postgres dbname=postgres"}
	db := d.open(t)
	var version int
	_, err := db.Exec(sqlfence.Schema)
	if err := errors.Join(err, db.QueryRow("SHOW server_version_num").Scan(&version)); err != nil {
		t.Fatal(err)
	}
	if version < 140000 {
		t.Skip("PostgreSQL before 14 has no client_connection_check_interval")
	}
	guard := sqlfence.NewPostgres("local", "/payer", time.Hour)
	sleep := func(tx *sql.Tx) error {
		_, err := tx.Exec("SELECT pg_sleep(3600)")
		return err
	}
	for i, lead := range []func(old *sql.DB) error{
		func(old *sql.DB) error { return guard.Do(t.Context(), old, holder(1, 1), sleep) },
		func(old *sql.DB) error {
			tx, err := old.Begin()
			if err != nil {
				return err
			}
			defer tx.Rollback()
			return errors.Join(guard.Check(t.Context(), tx, holder(2, 1)), sleep(tx))
		},
	} {
		old, kill := openKillable(t, d.source)
		ended := make(chan error, 1)
		go func() { ended <- lead(old) }()
		for sleepers := 0; sleepers == 0; {
			select {
			case err := <-ended:
				t.Fatal("the old leader has ended early:", err)
			case <-time.After(10 * time.Millisecond):
			}
			if err := db.QueryRow("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'").Scan(&sleepers); err != nil {
				t.Fatal(err)
			}
		}
		kill()
		<-ended

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := guard.Do(ctx, db, holder(uint64(i+1), 2), func(*sql.Tx) error { return nil })
		cancel()
		if err != nil {
			t.Fatalf("successor %d: %v", i+1, err)
		}
	}
}

// openKillable opens a database. kill simulates a crash by closing all its connections and refusing
// new ones, so that the driver cannot cancel its running statement.
func openKillable(t *testing.T, source string) (db *sql.DB, kill func()) {
	config, err := pgx.ParseConfig(source)
	if err != nil {
		t.Fatal(err)
	}
	alive, kill := context.WithCancel(t.Context())
	config.DialFunc = func(_ context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(alive, network, addr)
		if err == nil {
			context.AfterFunc(alive, func() { conn.Close() })
		}
		return conn, err
	}
	db = stdlib.OpenDB(*config)
	t.Cleanup(func() { db.Close() })
	return db, kill
}
