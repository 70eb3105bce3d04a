//go:build unix

package databases

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/chubbygo/chubby/fence/sqlfence"
)

// However its work ends, Do commits all or nothing, and the pool's connection keeps its setting autocommit.
func TestMySQLCommitsAllOrNothing(t *testing.T) {
	needServers(t)
	t.Parallel()
	const insert = "INSERT INTO entries (path) VALUES ('/a')"
	send := func(statements ...string) func(*sql.Tx, func()) error {
		return func(tx *sql.Tx, _ func()) error {
			for _, statement := range statements {
				_, _ = tx.Exec(statement)
			}
			return nil
		}
	}
	endings := map[string]struct {
		end     func(tx *sql.Tx, cancel func()) error
		entries int
	}{
		"commit":            {send(), 1},
		"ignored error":     {send("INSERT INTO missing VALUES (1)"), 1},
		"savepoint":         {send("SAVEPOINT a", insert, "ROLLBACK TO SAVEPOINT a", "RELEASE SAVEPOINT a"), 1},
		"ended transaction": {send("ROLLBACK", insert), 0}, // as after a deadlock
		"own error":         {func(*sql.Tx, func()) error { return errUndo }, 0},
		"own rollback":      {func(tx *sql.Tx, _ func()) error { return tx.Rollback() }, 0},
		"cancelled":         {func(_ *sql.Tx, cancel func()) error { cancel(); return nil }, 0},
	}
	for name, start := range map[string]func(testing.TB) *server{"MariaDB": startMariaDB, "MySQL": startMySQL} {
		t.Run(name, func(t *testing.T) {
			s := start(t).createStore(t)
			for autocommit := range 2 {
				for name, c := range endings {
					t.Run(fmt.Sprintf("autocommit=%d/%s", autocommit, name), func(t *testing.T) {
						execAll(t, s.db, "DELETE FROM entries")
						db, err := sql.Open(s.driver, fmt.Sprintf("%s&autocommit=%d", s.source(s.socketDir, s.name, patient), autocommit))
						must(t, err)
						defer db.Close()
						db.SetMaxOpenConns(1)
						ctx, cancel := context.WithCancel(bounded(t))
						defer cancel()
						err = sqlfence.New("", lockPath).Do(ctx, db, token(lockPath, 1), func(tx *sql.Tx) error {
							if _, err := tx.Exec(insert); err != nil {
								return err
							}
							return c.end(tx, cancel)
						})
						var got int
						must(t, db.QueryRowContext(bounded(t), "SELECT @@autocommit").Scan(&got))
						if got != autocommit || (err == nil) != (c.entries == 1) {
							t.Errorf("Do returns %v, and leaves autocommit=%d", err, got)
						}
						s.checkEntries(t, c.entries)
					})
				}
			}
		})
	}
}
