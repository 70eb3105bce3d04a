//go:build unix

package databases

import (
	"errors"
	"testing"
)

// With the rows that sqlfence's package comment adds, two elections at SERIALIZABLE stop aborting each other.
func TestUnusedRowsKeepSerializableElectionsApart(t *testing.T) {
	needServers(t)
	advice := findInFile(t, "../../../fence/sqlfence/sqlfence.go", `(INSERT INTO chubby_fence SELECT.*)`)
	server := startPostgresForPgx(t)
	for kind, open := range clients {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			s := server.createStore(t)
			job, poller := open(t, s, serializable, "/job"), open(t, s, serializable, "/poller")
			// overlap lets the poller commit during a transaction of the job. Their work reads nothing.
			overlap := func(n uint64) error {
				return job(bounded(t), n, func(q query) error { return errors.Join(q(addEntrySQL, func() {}), poller.write(t, n)) })
			}
			must(t, errors.Join(job.write(t, 1), poller.write(t, 1)))
			execAll(t, s.db, "VACUUM ANALYZE chubby_fence") // as autovacuum soon does
			if err := overlap(1); !hasSQLState(err, "40001") {
				t.Fatalf("without the advice, got %v, want the error 40001", err)
			}

			execAll(t, s.db, advice)
			for range 20 {
				must(t, overlap(1))
			}
			execAll(t, s.db, "VACUUM ANALYZE chubby_fence")
			for n := range uint64(20) {
				must(t, overlap(1+n))
			}
		})
	}
}
