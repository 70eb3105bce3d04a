package sqlfence

import (
	"database/sql"
	"testing"
	"time"
)

// forDoAndCheck runs test in virtual time, once for Guard.Do and once for Guard.Check. The function
// fenced runs work in a transaction that is fenced by that method.
func forDoAndCheck(t *testing.T, test func(t *testing.T, server *fakePostgres, fenced fencedCall)) {
	t.Run("Do", func(t *testing.T) {
		withFakePostgres(t, func(t *testing.T, server *fakePostgres) { test(t, server, server.do) })
	})
	t.Run("Check", func(t *testing.T) {
		withFakePostgres(t, func(t *testing.T, server *fakePostgres) { test(t, server, server.check) })
	})
}

// A Guard still sets the idle timeout if the driver cannot send several statements at once, or if
// the server begins to reject the optional setting, as after a failover to an older version.
func TestGuardSetsIdleTimeoutIfBatchIsRefused(t *testing.T) {
	for name, refusesBatch := range map[string]bool{"driver": true, "server": false} {
		t.Run(name, func(t *testing.T) {
			forDoAndCheck(t, func(t *testing.T, server *fakePostgres, fenced fencedCall) {
				server.RefusesBatch = refusesBatch
				for range 3 {
					// The fake refuses to lock the row for a transaction without an idle timeout.
					if err := fenced(t.Context(), workFor(0)); err != nil {
						t.Fatal(err)
					}
					server.RefusesCheck = true
				}
			})
		})
	}
}

// Package sqlfence still runs transactions on a PostgreSQL server that rejects the optional setting
// for detecting disconnected clients.
func TestGuardWorksIfPostgresRejectsConnectionCheckSetting(t *testing.T) {
	forDoAndCheck(t, func(t *testing.T, server *fakePostgres, fenced fencedCall) {
		server.RefusesCheck = true
		// After a rejection, client_connection_check_interval is sent again only after a pause.
		for want := int64(1); want <= 2; want++ {
			for range 3 {
				if err := fenced(t.Context(), func(*sql.Tx) error { return nil }); err != nil {
					t.Fatal(err)
				}
			}
			if got := server.Checks.Load(); got != want {
				t.Errorf("the setting was sent %d times, want %d", got, want)
			}
			time.Sleep(clientCheckRetryPause)
		}
	})
}
