//go:build unix

package databases

import (
	"cmp"
	"context"
	"fmt"
	"testing"

	"gorm.io/driver/postgres"
	"gorm.io/gorm"
	"gorm.io/plugin/dbresolver"

	gormfence "github.com/chubbygo/chubby/contrib/gorm"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

type entry struct {
	ID        int64
	Path, Who string
	OwnerID   *int64
	Parts     []entry `gorm:"foreignKey:OwnerID"`
}

// AfterCreate adds a second entry if the path is "hook".
func (e *entry) AfterCreate(db *gorm.DB) error {
	if e.Path != "hook" {
		return nil
	}
	return db.Create(&entry{Path: e.Who}).Error
}

// gormWays has ways to add the entry e that must stay in the fenced transaction.
var gormWays = map[string]func(db *gorm.DB, e *entry) error{
	"Create":      func(db *gorm.DB, e *entry) error { return db.Create(e).Error },
	"Save":        func(db *gorm.DB, e *entry) error { return db.Debug().WithContext(context.Background()).Save(e).Error },
	"batches":     func(db *gorm.DB, e *entry) error { return db.CreateInBatches([]*entry{{}, e}, 1).Error },
	"hook":        func(db *gorm.DB, e *entry) error { return db.Create(&entry{Path: "hook", Who: e.Path}).Error },
	"association": func(db *gorm.DB, e *entry) error { return db.Create(&entry{Parts: []entry{*e}}).Error },
	"Append":      func(db *gorm.DB, e *entry) error { return db.Model(&entry{ID: 1}).Association("Parts").Append(e) },
	"NewDB":       func(db *gorm.DB, e *entry) error { return db.Session(&gorm.Session{NewDB: true}).Create(e).Error },
	"PrepareStmt": func(db *gorm.DB, e *entry) error { return db.Session(&gorm.Session{PrepareStmt: true}).Create(e).Error },
	"generics":    func(db *gorm.DB, e *entry) error { return gorm.G[entry](db).Create(context.Background(), e) },
	"resolver":    func(db *gorm.DB, e *entry) error { return db.Clauses(dbresolver.Write).Create(e).Error },
	"Transaction": func(db *gorm.DB, e *entry) error {
		_ = db.Transaction(func(db *gorm.DB) error { db.Create(&entry{Path: e.Path}); return errUndo })
		return db.Transaction(func(db *gorm.DB) error { return db.Create(e).Error })
	},
	"ConnPool": func(db *gorm.DB, e *entry) error {
		_, err := db.ConnPool.ExecContext(context.Background(), "INSERT INTO entries (path) VALUES ('"+e.Path+"')")
		return err
	},
}

// refusedGORMWays has ways that would leave the fenced transaction.
var refusedGORMWays = map[string]func(db *gorm.DB, e *entry) error{
	"Begin":  func(db *gorm.DB, e *entry) error { return db.Begin().Create(e).Commit().Error },
	"Commit": func(db *gorm.DB, e *entry) error { return db.Create(e).Commit().Error },
	"Connection": func(db *gorm.DB, e *entry) error {
		return db.Connection(func(db *gorm.DB) error { return db.Create(e).Error })
	},
	"Do": func(db *gorm.DB, e *entry) error {
		return gormfence.New(sqlfence.New("", e.Path)).Do(context.Background(), db, token(e.Path, 1), func(db *gorm.DB) error { return db.Create(e).Error })
	},
}

// In SQLite, which needs no server, GORM's writes last only if the fenced transaction commits.
func TestGORMWorkRollsBackWithFence(t *testing.T) {
	s := prepareSQLite(t, "deferred").createStore(t)
	// Without a busy timeout, a write outside the transaction fails at once.
	db, err := gorm.Open(postgres.New(postgres.Config{Conn: s.open(t, s.dir, s.name, timeouts{})}))
	must(t, err)
	guard := gormfence.New(sqlfence.New("", lockPath))
	for _, step := range []struct {
		n            uint64
		result, want error
		entries      int
	}{{2, errUndo, errUndo, 0}, {2, nil, nil, 1}, {1, nil, fence.ErrStale, 1}, {2, nil, nil, 2}} {
		wantErr(t, guard.Do(t.Context(), db, token(lockPath, step.n), func(db *gorm.DB) error {
			return cmp.Or(db.Exec("INSERT INTO entries DEFAULT VALUES").Error, step.result)
		}), step.want)
		s.checkEntries(t, step.entries)
	}
}

// Each way to write with GORM either stays in the fenced transaction or fails.
func TestGORMStaysInFencedTransaction(t *testing.T) {
	needServers(t)
	for _, server := range []*server{startPostgresForPgx(t), startMariaDB(t)} {
		for setup := range 4 {
			prepares, resolves := setup&1 != 0, setup&2 != 0
			t.Run(fmt.Sprintf("%s/prepares=%v/resolves=%v", server.driver, prepares, resolves), func(t *testing.T) {
				s := server.createStore(t)
				db := s.openGORM(t, "", prepares)
				if resolves {
					others := []gorm.Dialector{s.openDialector(t, "")}
					must(t, db.Use(dbresolver.Register(dbresolver.Config{Sources: others, Replicas: others})))
				}
				tryGORMWays(t, db)
			})
		}
	}
}

func tryGORMWays(t *testing.T, db *gorm.DB) {
	guard, s := gormfence.New(sqlfence.New("", lockPath)), token(lockPath, 1)
	for name, way := range gormWays {
		t.Run(name, func(t *testing.T) {
			path := newPath()
			var kept *gorm.DB
			for commits, result := range []error{errUndo, nil} {
				wantErr(t, guard.Do(t.Context(), db, s, func(db *gorm.DB) error {
					must(t, way(db, &entry{Path: path}))
					checkEntriesAt(t, db, path, 1)
					kept = db
					return result
				}), result)
				checkEntriesAt(t, db, path, commits)
			}
			if way(kept, &entry{Path: path}) == nil {
				t.Error("the handle works after Do")
			}
			must(t, way(db, &entry{Path: path})) // the shared handle is intact
			checkEntriesAt(t, db, path, 2)
		})
	}
	for name, way := range refusedGORMWays {
		t.Run(name, func(t *testing.T) {
			path := newPath()
			if guard.Do(t.Context(), db, s, func(db *gorm.DB) error { return way(db, &entry{Path: path}) }) == nil {
				t.Error("Do succeeds")
			}
			checkEntriesAt(t, db, path, 0)
		})
	}
}

func checkEntriesAt(t *testing.T, db *gorm.DB, path string, want int) {
	t.Helper()
	got, err := gorm.G[entry](db, dbresolver.Read).Where("path = ?", path).Count(t.Context(), "*")
	if got != int64(want) || err != nil {
		t.Errorf("got %d entries and %v, want %d", got, err, want)
	}
}
