//go:build unix

package main

import (
	"bufio"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/chubbygo/chubby/fence/sqlfence"
)

const idleBound = time.Second

func frozenGuard(bounded bool) *sqlfence.Guard {
	if bounded {
		return sqlfence.NewPostgres("local", "/payer", idleBound)
	}
	return sqlfence.New("local", "/payer")
}

// TestMain runs the tests, or acts as a helper process that a test can freeze in the middle of a
// database transaction.
func TestMain(m *testing.M) {
	// The helper process is the old leader in TestFrozenLeaderBlocksSuccessorOnlyIfUnbounded.
	source := os.Getenv("OLD_LEADER_SOURCE")
	if source == "" {
		os.Exit(m.Run())
	}
	if err := oldLeader(source, os.Getenv("OLD_LEADER_BOUNDED") == "true"); err != nil {
		fmt.Fprintln(os.Stderr, "the old leader:", err)
		os.Exit(1)
	}
}

// oldLeader writes a row in a fenced transaction, and keeps the transaction open until stdin
// closes.
func oldLeader(source string, bounded bool) error {
	db, err := sql.Open("pgx", source)
	if err != nil {
		return err
	}
	defer db.Close()
	return frozenGuard(bounded).Do(context.Background(), db, holder(1, 5), func(db *sql.Tx) error {
		if err := write(db, holder(1, 5)); err != nil {
			return err
		}
		fmt.Println("inside")
		_, err := io.Copy(io.Discard, os.Stdin)
		return err
	})
}

// When an application uses sqlfence.NewPostgres, an old leader that freezes in the middle of a
// transaction cannot block the new leader's writes forever.
func TestFrozenLeaderBlocksSuccessorOnlyIfUnbounded(t *testing.T) {
	// NewPostgres makes PostgreSQL abort idle transactions. For comparison, the unbounded case uses
	// sqlfence.New, which sets no timeout and leaves the new leader blocked.
	socket := postgres(t)
	if socket == "" {
		t.Skip("PostgreSQL is not installed")
	}
	d := &database{driver: "pgx", source: "host=" + socket + " user=postgres dbname=postgres"}
	for _, bounded := range []bool{true, false} {
		t.Run(fmt.Sprint("bounded=", bounded), func(t *testing.T) {
			db := d.open(t)
			for _, s := range []string{
				"DROP TABLE IF EXISTS chubby_fence, work",
				sqlfence.Schema,
				"CREATE TABLE work (n BIGSERIAL, epoch BIGINT, generation BIGINT)",
			} {
				if _, err := db.Exec(s); err != nil {
					t.Fatal(err)
				}
			}
			resume := freezeOldLeader(t, d.source, bounded)

			wait := 2 * idleBound
			if bounded {
				wait = time.Minute
			}
			ctx, cancel := context.WithTimeout(t.Context(), wait)
			defer cancel()
			began := time.Now()
			// The successor's own idle timeout is long, so that PostgreSQL does not abort the
			// successor's transaction on a slow machine.
			successor := sqlfence.NewPostgres("local", "/payer", time.Hour)
			err := successor.Do(ctx, db, holder(1, 7), func(db *sql.Tx) error { return write(db, holder(1, 7)) })
			t.Logf("the successor, after %v: %v", time.Since(began).Round(time.Millisecond), err)
			if bounded && err != nil || !bounded && !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("the successor: %v", err)
			}
			// With an idle timeout, the old leader's transaction was aborted and cannot commit.
			if err := resume(); (err != nil) != bounded {
				t.Errorf("the old leader ended with %v", err)
			}
			ordered(t, db, 1)

			var setting string
			if err := db.QueryRow("SHOW idle_in_transaction_session_timeout").Scan(&setting); err != nil || setting != "0" {
				t.Errorf("outside the fenced transaction the setting is %q, %v", setting, err)
			}
		})
	}
}

// freezeOldLeader runs oldLeader in a child process, and freezes it with SIGSTOP inside its
// transaction. resume lets the process finish, and returns its exit error.
func freezeOldLeader(t *testing.T, source string, bounded bool) (resume func() error) {
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), "OLD_LEADER_SOURCE="+source, fmt.Sprint("OLD_LEADER_BOUNDED=", bounded))
	cmd.Stderr = t.Output()
	in, errIn := cmd.StdinPipe()
	out, errOut := cmd.StdoutPipe()
	if err := errors.Join(errIn, errOut, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	// Unless the process was resumed, cancelling t.Context() has killed it before this cleanup
	// runs.
	t.Cleanup(func() { _ = cmd.Wait() })
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatal("the old leader has not begun its work:", err)
	}
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	return func() error {
		if err := errors.Join(cmd.Process.Signal(syscall.SIGCONT), in.Close()); err != nil {
			t.Fatal(err)
		}
		return cmd.Wait()
	}
}
