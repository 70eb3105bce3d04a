package sqlfence

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/test/fakesql"
)

const fakeIdleTimeout = time.Second

var fakeToken = fence.Sequencer{Cell: "local", Epoch: 1, Path: "/a", Mode: fence.Exclusive, Generation: 1}

// fakePostgres is a fake server with the Guard that uses it.
type fakePostgres struct {
	*fakesql.Server
	guard *Guard
}

func newFakePostgres(t *testing.T, guard *Guard) *fakePostgres {
	p := &fakePostgres{Server: fakesql.New(t), guard: guard}
	p.IdleTimeout = fakeIdleTimeout
	return p
}

// withFakePostgres runs test in virtual time, and checks that the Guard keeps no queue afterwards.
func withFakePostgres(t *testing.T, test func(t *testing.T, server *fakePostgres)) {
	synctest.Test(t, func(t *testing.T) {
		guard := NewPostgres("local", "/a", fakeIdleTimeout)
		test(t, newFakePostgres(t, guard))
		if got := len(guard.turns.queues); got != 0 {
			t.Errorf("the Guard keeps %d queues, want 0", got)
		}
	})
}

// fencedCall is fakePostgres.do or fakePostgres.check.
type fencedCall func(ctx context.Context, work func(*sql.Tx) error) error

func (p *fakePostgres) do(ctx context.Context, work func(*sql.Tx) error) error {
	return p.guard.Do(ctx, p.DB, fakeToken, work)
}

func (p *fakePostgres) check(ctx context.Context, work func(*sql.Tx) error) error {
	tx, err := p.DB.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := p.guard.Check(ctx, tx, fakeToken); err != nil {
		return err
	}
	return errors.Join(work(tx), tx.Commit())
}

// workFor returns work that keeps its transaction active for d.
func workFor(d time.Duration) func(*sql.Tx) error {
	return func(tx *sql.Tx) (err error) {
		for end := time.Now().Add(d); err == nil && time.Now().Before(end); {
			time.Sleep(min(time.Until(end), fakeIdleTimeout/2))
			_, err = tx.Exec("INSERT")
		}
		return err
	}
}
