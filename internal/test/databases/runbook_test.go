//go:build unix

package databases

import (
	"database/sql"
	"os"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/fence/sqlfence"
	"github.com/chubbygo/chubby/internal/frontend/fencerow"
)

// The statement in sql.md ends a frozen holder's transaction, but neither its successors nor a commit.
func TestOperatorFreesRow(t *testing.T) {
	needServers(t)
	page, err := os.ReadFile("../../../docs/sql.md")
	must(t, err)
	_, statement, _ := strings.Cut(string(page), "### Free the row by hand\n")
	_, statement, _ = strings.Cut(statement, "```sql\n")
	statement, _, _ = strings.Cut(statement, ";")
	row, err := fencerow.Name("", lockPath, token(lockPath, 1))
	must(t, err)
	statement = strings.ReplaceAll(statement, "orders:/poller", row)

	server := startPostgresForPgx(t)
	for name, c := range map[string]struct {
		freeze freezer
		ended  int64
	}{
		"between statements": {freezeBetweenStatements, 1},
		"large result":       {freezeAt(largeResultSQL), 1},
		"COPY":               {freezeInCopy, 1},
		"commit": {func(t testing.TB, e eviction, n uint64) func() error {
			defer e.awaitSessions(t, 1, waitsForStandby)
			return e.connect(t, "synchronous_commit=on").startWrite(t, n)
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := eviction{server.createStore(t), clients["pgx"]}
			must(t, e.connect(t, "").write(t, 1))
			c.freeze(t, e, 2)
			ctx, db := bounded(t), e.openDB(t, "pgx", "")
			wait := startCallers(t, 2, func() error {
				return sqlfence.NewPostgres("", lockPath, longIdle).Do(ctx, db, token(lockPath, 3), func(db *sql.Tx) error {
					_, err := db.Exec(addEntrySQL)
					return err
				})
			})
			e.awaitSessions(t, 2, waitsForRow, "xact_start < now() - interval '5 s'")
			e.awaitSessions(t, int(c.ended), "wait_event_type = 'Client'", "xact_start IS NOT NULL")
			result, err := db.Exec(statement)
			must(t, err)
			if got, _ := result.RowsAffected(); got != c.ended {
				t.Fatalf("the statement has ended %d transactions, want %d", got, c.ended)
			}
			if c.ended > 0 {
				must(t, wait())
				e.checkEntries(t, 3)
			}
		})
	}
}
