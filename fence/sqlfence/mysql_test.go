package sqlfence_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby/fence/sqlfence"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// fakeMySQL accepts every token. Like many wrappers of drivers, it is no driver.Validator, so database/sql
// discards the connection of a cancelled transaction.
type fakeMySQL struct{}

func (d fakeMySQL) Connect(context.Context) (driver.Conn, error) { return d, nil }
func (d fakeMySQL) Begin() (driver.Tx, error)                    { return d, nil }
func (fakeMySQL) Driver() driver.Driver                          { return nil }
func (fakeMySQL) Prepare(string) (driver.Stmt, error)            { return nil, errors.ErrUnsupported }
func (fakeMySQL) Close() error                                   { return nil }
func (fakeMySQL) Commit() error                                  { return nil }
func (fakeMySQL) Rollback() error                                { return nil }

func (fakeMySQL) ExecContext(context.Context, string, []driver.NamedValue) (driver.Result, error) {
	return driver.RowsAffected(1), nil
}

func (fakeMySQL) QueryContext(_ context.Context, query string, _ []driver.NamedValue) (driver.Rows, error) {
	switch {
	case strings.Contains(query, "@@autocommit"):
		return &rows{[]int64{-1, 1}}, nil
	case strings.Contains(query, "chubby_fence"):
		return &rows{[]int64{0, 0}}, nil
	}
	return &rows{}, nil
}

// In MySQL, a call that is cancelled in its work neither panics nor keeps its connection, although both Do and
// database/sql then discard that connection.
func TestMySQLCancelledCallsKeepNoConnection(t *testing.T) {
	calls := 50
	if slow.Enabled() && !testing.Short() {
		calls = 10_000
		defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(32)) // more threads than cores, so that the kernel interrupts them
	}
	synctest.Test(t, func(t *testing.T) {
		var group sync.WaitGroup
		var pools []*sql.DB
		for range 8 {
			db, guard := sql.OpenDB(fakeMySQL{}), sqlfence.New("local", "/a")
			defer db.Close()
			pools = append(pools, db)
			group.Go(func() {
				for range calls {
					ctx, cancel := context.WithCancel(t.Context())
					err := guard.Do(ctx, db, holder, func(*sql.Tx) error { cancel(); return nil })
					if cancel(); !errors.Is(err, context.Canceled) {
						t.Errorf("Do returns %v, want context.Canceled", err)
						return
					}
				}
			})
		}
		group.Wait()
		synctest.Wait()
		for _, db := range pools {
			if got := db.Stats().InUse; got != 0 {
				t.Errorf("%d connections stay in use, want 0", got)
			}
		}
	})
}
