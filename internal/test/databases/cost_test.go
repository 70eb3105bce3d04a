//go:build unix

package databases

import (
	"database/sql"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"gorm.io/gorm"

	gormfence "github.com/chubbygo/chubby/contrib/gorm"
	pgxfence "github.com/chubbygo/chubby/contrib/pgx"
	"github.com/chubbygo/chubby/fence/sqlfence"
)

// openWriters returns fenced and unfenced transactions with one write.
func openWriters(t testing.TB, st store) map[string]func() error {
	ctx, s := t.Context(), token(lockPath, 1)
	sqlGuard, guard := sqlfence.NewPostgresEvicting("", lockPath, longIdle), pgxfence.New("", lockPath, longIdle)
	pool, db, orm := st.openPool(t, "pool_max_conns=8"), st.openDB(t, "pgx", ""), st.openGORM(t, "", false)
	db.SetMaxIdleConns(8)
	ormPool, err := orm.DB()
	must(t, err)
	ormPool.SetMaxIdleConns(8)
	insert := func(db pgx.Tx) error { _, err := db.Exec(ctx, insertSQL, "", ""); return err }
	plainGuard := sqlfence.NewPostgres("", lockPath, longIdle)
	exec := func(db *sql.Tx) error { _, err := db.Exec(insertSQL, "", ""); return err }
	create := func(db *gorm.DB) error { return db.Create(&entry{}).Error }
	return map[string]func() error{
		"pgx":               func() error { return pgx.BeginFunc(ctx, pool, insert) },
		"pgx-fenced":        func() error { return guard.Do(ctx, pool, s, insert) },
		"sqlfence":          func() error { return plainGuard.Do(ctx, db, s, exec) },
		"sqlfence-evicting": func() error { return sqlGuard.Do(ctx, db, s, exec) },
		"gorm":              func() error { return orm.Transaction(create) },
		"gorm-fenced":       func() error { return gormfence.New(sqlGuard).Do(ctx, orm, s, create) },
	}
}

// A steady call with one write takes 4 round trips with pgx, and 5 with database/sql and GORM.
func TestSteadyCallTakesFewRoundTrips(t *testing.T) {
	needServers(t)
	p := startRelay(t, startPostgresForPgx(t).createStore(t), pause)
	all := openWriters(t, p.store)
	for name, want := range map[string]int64{"pgx": 3, "pgx-fenced": 4, "sqlfence": 5, "sqlfence-evicting": 5, "gorm": 3, "gorm-fenced": 5} {
		var trips []int64
		for range 20 { // the first call takes more, and so does one after a pause, when the pool pings
			must(t, all[name]())
			trips = append(trips, p.trips.Swap(0))
		}
		if slices.Min(trips) != want {
			t.Errorf("%s takes %v round trips, want %d", name, trips, want)
		}
	}
}

// BenchmarkWrite compares fenced and unfenced transactions, without fsync.
func BenchmarkWrite(b *testing.B) {
	all := openWriters(b, startPostgresForPgx(b).createStore(b))
	for _, callers := range []int{1, 8} {
		for _, name := range slices.Sorted(maps.Keys(all)) {
			b.Run(fmt.Sprintf("client=%s/callers=%d", name, callers), func(b *testing.B) {
				var group sync.WaitGroup
				for first := range callers {
					group.Go(func() {
						for i := first; i < b.N; i += callers {
							if err := all[name](); err != nil {
								b.Error(err)
								return
							}
						}
					})
				}
				group.Wait()
			})
		}
	}
}
