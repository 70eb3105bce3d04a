//go:build unix

package databases

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby/fence"
)

// startPgpool starts Pgpool-II, and fails the test if it detaches a server.
func startPgpool(t testing.TB, primary, standby *server) *server {
	pgpool := &server{driver: primary.driver, dir: makeDir(t), source: primary.source}
	// Pgpool-II 4.4 has renamed socket_dir. Of the settings for failovers, only the one that the manual names
	// differs from its default, and an eviction causes a failover all the same.
	must(t, os.WriteFile(filepath.Join(pgpool.dir, "conf"), fmt.Appendf(nil, `backend_clustering_mode = 'streaming_replication'
listen_addresses = ''
port = 5432
socket_dir = '%[1]s'
unix_socket_directories = '%[1]s'
pcp_listen_addresses = ''
pcp_socket_dir = '%[1]s'
wd_ipc_socket_dir = '%[1]s'
pid_file_name = '%[1]s/pid'
logdir = '%[1]s'
pool_passwd = ''
num_init_children = 16
sr_check_user = 'postgres'
backend_hostname0 = '%[2]s'
backend_port0 = 5432
backend_weight0 = 0
backend_hostname1 = '%[3]s'
backend_port1 = 5432
backend_weight1 = 1
failover_command = 'touch %[1]s/failover'
failover_on_backend_error = off
`, pgpool.dir, primary.dir, standby.dir), 0o644))
	conf, empty := filepath.Join(pgpool.dir, "conf"), filepath.Join(pgpool.dir, "empty")
	must(t, os.WriteFile(empty, nil, 0o644))
	pgpool.run(t, pgpool.command(t, "pgpool", "-n", "-f", conf, "-F", empty, "-a", empty), syscall.SIGQUIT, "postgres")
	t.Cleanup(func() {
		if _, err := os.Stat(filepath.Join(pgpool.dir, "failover")); !errors.Is(err, fs.ErrNotExist) {
			t.Error("Pgpool-II has detached a healthy server")
		}
	})
	return pgpool
}

// Behind Pgpool-II, a successor gets past a frozen leader without a failover, which would abort a bystander.
func TestTakeoverBehindPgpoolKeepsPrimary(t *testing.T) {
	needServers(t)
	primary, stores := startPostgresForPgx(t), map[string]store{}
	for _, library := range libraries {
		stores[library] = primary.createStore(t)
	}
	standby := primary.startStandby(t, primary.dir)
	for library, s := range stores {
		t.Run(library, func(t *testing.T) {
			t.Parallel()
			pgpool := startPgpool(t, primary, standby)
			manual := readManual(t, s.name, pgpool.dir)
			// Pgpool-II lets the standby answer the driver's question whether the server is read-only.
			manual.source += " target_session_attrs=any"
			old, next := manual.openReplica(t, library, "", lockPath), manual.openReplica(t, library, "", lockPath)
			bystander, err := pgpool.open(t, pgpool.dir, s.name, patient).BeginTx(bounded(t), nil)
			must(t, err)
			_, err = bystander.Exec(addEntrySQL)
			must(t, err)

			must(t, old.send(bounded(t), token(lockPath, 1), addEntrySQL))
			thaw := freezeCall(t, func(stop func()) error {
				return old(t.Context(), token(lockPath, 1), func(q query) error {
					defer stop()
					return q(addEntrySQL, func() {})
				})
			})
			waitFor(t, "the successor to commit", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), manual.deadline)
				defer cancel()
				err := next.send(ctx, token(lockPath, 2), addEntrySQL)
				// statement_timeout may end a call before the idle timeout has freed the row.
				if err != nil && !hasSQLState(err, "57014") {
					t.Fatal("the successor:", err)
				}
				return err == nil
			})
			if thaw() == nil {
				t.Error("the frozen call succeeds")
			}
			wantErr(t, old.send(bounded(t), token(lockPath, 1), addEntrySQL), fence.ErrStale)

			if err := bystander.Commit(); err != nil {
				t.Error("the bystander:", err)
			}
			s.checkEntries(t, 3)
		})
	}
}
