package recipes_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/fence"
)

// The tests in this file check the recipe ship of docs/recipes.md.

// All replicas together book each order once, and orders do not wait for each other. The locks leave
// a row each in the database, and no key in the cell.
func TestShipRecipeBooksEachOrderOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
		node, ctx := cell.Leader(), within(t, time.Minute)
		store, db := openShop(t)
		var bookings calls
		bookSlowly := func(ctx context.Context) error {
			time.Sleep(5 * time.Second)
			return bookings.call(ctx)
		}
		start := time.Now()
		var all sync.WaitGroup
		for _, n := range cell.Nodes() {
			for order := range int64(2) {
				all.Go(func() {
					if err := ship(ctx, n, db, order, bookSlowly); err != nil {
						t.Errorf("order %d: %v", order, err)
					}
				})
			}
		}
		all.Wait()
		bookings.want(t, 2)
		if took := time.Since(start); took >= 10*time.Second {
			t.Errorf("two bookings of 5s took %v, want them side by side", took)
		}
		want := []string{node.Cell() + ":/shipping/0", node.Cell() + ":/shipping/1"}
		if got := slices.Sorted(maps.Keys(store.tokens)); !slices.Equal(got, want) {
			t.Errorf("chubby_fence has the rows %q, want %q", got, want)
		}
		_, err := node.Stat(ctx, "/shipping")
		wantErr(t, err, chubby.ErrNotFound)
	})
}

// The database refuses a holder that froze during its booking, but only while the lock's row exists.
func TestShipRecipeNeedsRowToRefuseFormerHolder(t *testing.T) {
	for _, deletesRow := range []bool{false, true} {
		inBubble(t, func(t *testing.T, cell *chubbytest.Cell) {
			node, ctx := cell.Leader(), within(t, 5*time.Minute)
			store, db := openShop(t)
			frozen, _ := others(cell.Index(node))
			resume := sync.OnceFunc(func() { cell.Resume(frozen) })
			defer resume()
			// The former holder resumes only after its late transaction, so it cannot notice the loss before.
			_ = ship(ctx, cell.Node(frozen), db, 4711, func(context.Context) error {
				cell.Pause(frozen)
				must(t, ship(ctx, node, db, 4711, doNothing))
				store.mu.Lock()
				defer store.mu.Unlock()
				if deletesRow {
					clear(store.tokens)
				}
				store.onEnd = resume
				return nil
			})
			if store.onEnd == nil {
				t.Fatal("the former holder has not booked")
			}
			if got, want := store.updates[4711], map[bool]int{false: 1, true: 2}[deletesRow]; got != want {
				t.Errorf("row deleted: %v; the order has had %d updates, want %d", deletesRow, got, want)
			}
		})
	}
}

// shop is a fake SQL database with the tables orders and chubby_fence. It has no row locks and no
// rollback, which ship does not need here. Real databases are tested in internal/test/databases.
type shop struct {
	mu      sync.Mutex
	tokens  map[string]fence.Sequencer // the rows of chubby_fence, by the lock's name
	updates map[int64]int              // how often each order was marked as shipped
	onEnd   func()                     // called at the end of each transaction, unless it is nil
}

func openShop(t *testing.T) (*shop, *sql.DB) {
	s := &shop{tokens: make(map[string]fence.Sequencer), updates: make(map[int64]int)}
	db := sql.OpenDB(s)
	t.Cleanup(func() { db.Close() })
	return s, db
}

func (s *shop) Connect(context.Context) (driver.Conn, error) { return s, nil }
func (s *shop) Driver() driver.Driver                        { return nil }
func (s *shop) Prepare(string) (driver.Stmt, error)          { return nil, errors.New("not needed") }
func (s *shop) Close() error                                 { return nil }
func (s *shop) Begin() (driver.Tx, error)                    { return s, nil }
func (s *shop) Rollback() error                              { return s.Commit() }

func (s *shop) Commit() error {
	s.mu.Lock()
	onEnd := s.onEnd
	s.mu.Unlock()
	if onEnd != nil {
		onEnd()
	}
	return nil
}

var lockNamePattern = regexp.MustCompile(`\w+:/[\w/]+`)

func (s *shop) ExecContext(_ context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	name := lockNamePattern.FindString(query)
	newest, exists := s.tokens[name]
	switch {
	case strings.HasPrefix(query, "UPDATE orders"):
		s.updates[args[0].Value.(int64)]++
	case strings.HasPrefix(query, "INSERT INTO chubby_fence"):
		s.tokens[name] = newest
	default:
		var token fence.Sequencer
		if _, err := fmt.Sscanf(query, "UPDATE chubby_fence SET epoch = %d, generation = %d", &token.Epoch, &token.Generation); err != nil {
			return nil, err
		}
		if !exists || token.Compare(newest) < 0 {
			return driver.RowsAffected(0), nil
		}
		s.tokens[name] = token
	}
	return driver.RowsAffected(1), nil
}

func (s *shop) QueryContext(_ context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if strings.HasPrefix(query, "SELECT shipped") {
		return &orderRow{shipped: s.updates[args[0].Value.(int64)] > 0}, nil
	}
	newest, exists := s.tokens[lockNamePattern.FindString(query)]
	return &fenceRow{newest: newest, read: !exists}, nil
}

// orderRow is a query result with one row, which says whether an order is shipped.
type orderRow struct{ shipped, read bool }

func (*orderRow) Columns() []string { return []string{"shipped"} }
func (*orderRow) Close() error      { return nil }

func (r *orderRow) Next(row []driver.Value) error {
	if r.read {
		return io.EOF
	}
	r.read, row[0] = true, r.shipped
	return nil
}
