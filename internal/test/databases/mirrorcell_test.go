//go:build unix

package databases

import (
	"crypto/rand"
	"database/sql"
	"fmt"
	"net"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
)

// In every database, a mirror keeps a large cell, needs its primary key, and leaves a locked table.
func TestMirrorInEveryDatabase(t *testing.T) {
	needServers(t)
	t.Parallel()
	for _, kind := range servers {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			s := kind.start(t)
			run := func(name string, test func(*testing.T, *database)) {
				t.Run(name, func(t *testing.T) {
					d := s.createDatabase(t)
					execAll(t, d.db, sqlwitness.Schema)
					test(t, d)
				})
			}
			run("large cell", testLargeCellReturns)
			run("no key", testNoInsertWithoutKey)
			run("locked table", testAbandonedCallsLeave)
		})
	}
}

// A cell that needs pieces returns with its keys, and the manual's statement removes all its rows.
func testLargeCellReturns(t *testing.T, d *database) {
	want := make(map[string]string)
	for range 2 { // The second cell replaces the keys, and so needs further pieces.
		node := startCell(t, d.db, true)
		for path, value := range want {
			wantValue(t, node, path, value)
		}
		for i := range 20 {
			path, value := fmt.Sprint("/key", i), make([]byte, 100<<10)
			rand.Read(value)
			want[path] = string(value)
			setValue(t, node, path, want[path])
		}
		waitFor(t, "the cell to save", func() bool { return node.Status().Mirror.Lag == 0 })
		must(t, node.Close())
	}
	node := startCell(t, d.db, true)
	for path, value := range want {
		wantValue(t, node, path, value)
	}
	must(t, node.Close())
	if countRows(t, d.db, "chubby_witness WHERE name LIKE 'orders.part%'") == 0 {
		t.Error("the mirror has no pieces")
	}
	execAll(t, d.db, findInFile(t, "../../../docs/mirror.md", `(DELETE FROM chubby_witness [^;]*part[^;]*);`))
	if n := countRows(t, d.db, "chubby_witness"); n != 0 {
		t.Errorf("the manual's statement leaves %d rows", n)
	}
}

// openReplica opens the only replica of a cell whose mirror is in db.
func openReplica(t *testing.T, db *sql.DB, hasJoin bool) *chubby.Node {
	opts := chubby.Options{Mirror: newMirror(t, db), Listen: "127.0.0.1:0"}
	if hasJoin {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		must(t, l.Close())
		opts.ID, opts.Listen, opts.Join, opts.Expect = "only", l.Addr().String(), []string{l.Addr().String()}, 1
	}
	node, err := chubby.Open(opts)
	must(t, err)
	t.Cleanup(func() { node.Close() })
	return node
}

// startCell is like openReplica, and waits until the replica is ready.
func startCell(t *testing.T, db *sql.DB, hasJoin bool) *chubby.Node {
	t.Helper()
	node := openReplica(t, db, hasJoin)
	must(t, node.WaitReady(bounded(t)))
	return node
}

func setValue(t *testing.T, node *chubby.Node, path, value string) {
	t.Helper()
	_, err := node.Set(bounded(t), path, []byte(value))
	must(t, err)
}

func wantValue(t *testing.T, node *chubby.Node, path, want string) {
	t.Helper()
	entry, err := node.Get(bounded(t), path)
	must(t, err)
	if got := string(entry.Data); got != want {
		t.Errorf("%s has %.20q, want %.20q", path, got, want)
	}
}
