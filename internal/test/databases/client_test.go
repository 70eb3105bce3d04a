//go:build unix

package databases

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"gorm.io/gorm"

	gormfence "github.com/chubbygo/chubby/contrib/gorm"
	pgxfence "github.com/chubbygo/chubby/contrib/pgx"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

// A query sends a statement, and calls atRow for each row of the result.
type query func(statement string, atRow func()) error

type resultRows interface {
	Next() bool
	Err() error
}

func queryBy[R resultRows](ctx context.Context, send func(context.Context, string, ...any) (R, error)) query {
	return func(statement string, atRow func()) error {
		rows, err := send(ctx, statement)
		if err != nil {
			return err
		}
		for rows.Next() {
			atRow()
		}
		return rows.Err()
	}
}

// A client runs work in a transaction that an evicting guard has fenced with the nth token.
type client func(ctx context.Context, n uint64, work func(query) error) error

type clientOpener func(t testing.TB, s store, options, path string) client

// clients has each way to use an evicting guard.
var clients = map[string]clientOpener{
	"sql": sqlClientOpener("pgx"), "pq": sqlClientOpener("postgres"), "Check": openCheckClient,
	"gorm": openGORMClient, "pgx": openPgxClient,
}

func sqlClientOpener(driver string) clientOpener {
	return func(t testing.TB, s store, options, path string) client {
		db, guard := s.openDB(t, driver, options), sqlfence.NewPostgresEvicting("", path, longIdle)
		return func(ctx context.Context, n uint64, work func(query) error) error {
			return guard.Do(ctx, db, token(path, n), func(db *sql.Tx) error { return work(queryBy(ctx, db.QueryContext)) })
		}
	}
}

func openCheckClient(t testing.TB, s store, options, path string) client {
	db, guard := s.openDB(t, "pgx", options), sqlfence.NewPostgresEvicting("", path, longIdle)
	return func(ctx context.Context, n uint64, work func(query) error) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := guard.Check(ctx, tx, token(path, n)); err != nil {
			return err
		}
		if err := work(queryBy(ctx, tx.QueryContext)); err != nil {
			return err
		}
		return tx.Commit()
	}
}

func openGORMClient(t testing.TB, s store, options, path string) client {
	db, guard := s.openGORM(t, options, false), gormfence.New(sqlfence.NewPostgresEvicting("", path, longIdle))
	return func(ctx context.Context, n uint64, work func(query) error) error {
		return guard.Do(ctx, db, token(path, n), func(db *gorm.DB) error {
			return work(queryBy(ctx, func(_ context.Context, s string, _ ...any) (*sql.Rows, error) { return db.Raw(s).Rows() }))
		})
	}
}

func openPgxClient(t testing.TB, s store, options, path string) client {
	db, guard := s.openPool(t, options), pgxfence.New("", path, longIdle)
	return func(ctx context.Context, n uint64, work func(query) error) error {
		return guard.Do(ctx, db, token(path, n), func(db pgx.Tx) error { return work(queryBy(ctx, db.Query)) })
	}
}

const addEntrySQL = "INSERT INTO entries DEFAULT VALUES RETURNING id"

func (c client) send(ctx context.Context, n uint64, statement string) error {
	return c(ctx, n, func(q query) error { return q(statement, func() {}) })
}

// write adds an entry.
func (c client) write(t testing.TB, n uint64) error { return c.send(bounded(t), n, addEntrySQL) }

func (c client) startWrite(t testing.TB, n uint64) (wait func() error) {
	ctx := bounded(t)
	return startCallers(t, 1, func() error { return c.send(ctx, n, addEntrySQL) })
}

// freeze returns when c has added an entry, and has stopped at the first row of statement.
func (c client) freeze(t testing.TB, n uint64, statement string) (thaw func() error) {
	return freezeCall(t, func(stop func()) error {
		return c(t.Context(), n, func(q query) error { return errors.Join(q(addEntrySQL, func() {}), q(statement, stop)) })
	})
}

// freezeCall returns when call has called stop. thaw lets the call continue, and returns its result.
func freezeCall(t testing.TB, call func(stop func()) error) (thaw func() error) {
	result, thawed := make(chan error, 2), make(chan struct{})
	go func() { result <- call(sync.OnceFunc(func() { result <- nil; <-thawed })) }()
	must(t, <-result)
	thaw = sync.OnceValue(func() error { close(thawed); return <-result })
	t.Cleanup(func() { _ = thaw() })
	return thaw
}
