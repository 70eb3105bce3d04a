package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
)

// table is a plain table of keys in PostgreSQL, with a connection for each caller.
type table struct{ db *sql.DB }

// createTable creates the table with all keys, so that each upsert replaces a value, as each Set does.
// It creates the mirror's table too.
func createTable(ctx context.Context, o options) (*table, error) {
	db, err := sql.Open("pgx", o.store.String())
	if err != nil {
		return nil, err
	}
	db.SetMaxIdleConns(slices.Max(o.callers))
	t := &table{db}
	_, err = db.ExecContext(ctx, sqlwitness.Schema+`; CREATE TABLE IF NOT EXISTS chubby_bench (key text PRIMARY KEY, value bytea)`)
	for i := 0; i < o.keys && err == nil; i++ {
		err = t.upsert(ctx, 0, keyName(i), newValue())
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("creating the tables: %w", err), db.Close())
	}
	return t, nil
}

// upsert is a writer. Each call is a transaction of its own, and takes one round trip.
func (t *table) upsert(ctx context.Context, _ int, key string, value []byte) error {
	_, err := t.db.ExecContext(ctx, `INSERT INTO chubby_bench VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = $2`, key, value)
	return err
}

func (t *table) drop() error {
	_, err := t.db.Exec(`DROP TABLE chubby_bench`)
	return errors.Join(err, t.db.Close())
}
