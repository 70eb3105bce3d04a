package redisfence

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	waitStep = 250 * time.Millisecond // the timeout of each WAIT
	grace    = time.Second            // by which requests may outlast the caller's context: two steps, which Redis rounds up
)

// wait is one call's wait for the replicas.
type wait struct {
	call
	term      *term
	found     replicaCount
	quorum    quorum    // what this call needs; afterwards, even after an error, what the next call needs
	stepBegan time.Time // the end of the last WAIT, or the start of the wait

	early  context.Context // the caller's context, which stops the wait between two steps
	late   context.Context // a lateContext, for the requests
	cancel func()          // nil until grantGrace
}

// run waits until the quorum has the call's writes, or until it may give up a replica.
func (w *wait) run() error {
	primary, wanted := w.findPrimary(w.late), max(w.quorum.replicas, w.found.online)
	w.stepBegan = time.Now()
	if acks, ok := w.waitInPipeline(w.late, primary, w.term.quorum, wanted); ok && w.recordAcks(acks) {
		return nil
	}
	return w.withConnection(w.late, primary, func(conn *redis.Tx) error {
		if err := w.touch(w.late, conn, w.term.quorum).Err(); err != nil {
			return err
		}
		for { // with one touch for all steps, so that a slow replica can catch up
			reply, err := waitOnConnection(w.late, primary, conn, wanted)
			acks := int(reply)
			if err != nil || w.recordAcks(acks) {
				return err
			}
			w.quorum.waited += min(time.Since(w.stepBegan), waitStep+questionTime) // Sentinel cannot demote a server while that is frozen
			w.stepBegan = time.Now()
			missing := fmt.Errorf("only %d of %d replicas have responded", acks, w.quorum.replicas)
			if w.mayGiveUp(w.late, conn, w.quorum.waited) {
				w.quorum = quorum{replicas: w.quorum.replicas - 1}
				if w.term.confirmed == "" && acks >= max(w.quorum.replicas, w.found.present, min(w.found.loaded, 1)) {
					return nil // the replica had left or become unreachable before this term
				}
				return missing
			}
			if w.early.Err() != nil {
				return missing
			}
		}
	})
}

// recordAcks notes the reply of one WAIT, and reports whether it confirms the call.
func (w *wait) recordAcks(acks int) bool {
	w.term.mayWait = true
	if acks < w.quorum.replicas {
		w.grantGrace()
		return false
	}
	w.quorum = quorum{replicas: acks}
	return true
}

// grantGrace lets further requests begin until a little after the caller's context has expired or been cancelled.
// Only a WAIT that has returned counts as waiting, so calls with short deadlines could otherwise never do without
// a replica. The grace would slow each call by about 2 %, so a call gets it only when a replica is late, or when
// the caller's context keeps the first WAIT from beginning within the wait's first second.
func (w *wait) grantGrace() {
	if w.cancel != nil {
		return
	}
	late, cancel := context.WithCancel(context.WithoutCancel(w.early))
	stop := context.AfterFunc(w.early, func() { time.AfterFunc(grace, cancel) })
	w.late, w.cancel = lateContext{late, w.early}, func() { stop(); cancel() }
}

func (w *wait) close() {
	if w.cancel != nil {
		w.cancel()
	}
}

// lateContext reports a later deadline than early, the caller's context. go-redis applies that deadline to its
// socket, so a WAIT that has begun can return, even before grantGrace.
type lateContext struct {
	context.Context
	early context.Context
}

func (c lateContext) Deadline() (time.Time, bool) {
	deadline, ok := c.early.Deadline()
	return deadline.Add(grace), ok
}

// findPrimary returns a Client for the record's server, or nil if a wrapper hides that Client or a cluster has none.
func (c call) findPrimary(ctx context.Context) *redis.Client {
	type cluster interface {
		MasterForKey(context.Context, string) (*redis.Client, error)
	}
	switch db := c.db.(type) {
	case serverClient:
		return allowWait(db)
	case cluster:
		if primary, err := db.MasterForKey(ctx, c.record); err == nil {
			return allowWait(primary)
		}
	}
	return nil
}

// serverClient is a Client, or a struct that embeds one.
type serverClient interface {
	Options() *redis.Options
	WithTimeout(time.Duration) *redis.Client
}

// allowWait returns a copy of db, because a pipeline's WAIT would otherwise have to fit into the caller's ReadTimeout.
func allowWait(db serverClient) *redis.Client {
	if timeout := db.Options().ReadTimeout; timeout < 0 { // the connections may refuse deadlines, as those of SSH do
		return db.WithTimeout(timeout)
	}
	return db.WithTimeout(patience)
}

// waitInPipeline is the shortcut that sends touch and one WAIT in one round trip, and returns how many replicas have
// the writes of c. It needs a Client, because only that keeps a pipeline on one connection, and retries it as a whole.
func (c call) waitInPipeline(ctx context.Context, primary *redis.Client, q quorum, wanted int) (acks int, ok bool) {
	if primary == nil {
		return 0, false
	}
	pipeline := primary.Pipeline()
	c.touch(ctx, pipeline, q)
	wait := pipeline.Do(ctx, "wait", wanted, waitStep.Milliseconds())
	_, execErr := pipeline.Exec(ctx)
	acks, err := wait.Int()
	return acks, execErr == nil && err == nil
}

// waitOnConnection sends one WAIT, and returns how many replicas have the writes of conn. The Wait of go-redis
// always sets a deadline, so a client that has turned deadlines off sends the plain command.
func waitOnConnection(ctx context.Context, primary *redis.Client, conn *redis.Tx, wanted int) (acks int64, err error) {
	if primary == nil || primary.Options().ReadTimeout >= 0 {
		return conn.Wait(ctx, wanted, waitStep).Result()
	}
	wait := redis.NewIntCmd(ctx, "wait", wanted, waitStep.Milliseconds())
	err = conn.Process(ctx, wait)
	return wait.Val(), err
}

// withConnection calls use with one connection to the record's server, which only Watch offers for every kind of
// client. Watch cannot follow a key whose slot is migrating, so withConnection waits for the end of the migration.
func (c call) withConnection(ctx context.Context, primary *redis.Client, use func(*redis.Tx) error) error {
	if primary != nil {
		if err := primary.Watch(ctx, use); !isRedirect(err) { // without a key, it needs no right to call WATCH
			return err
		}
	}
	for began := time.Now(); ; {
		err := c.db.Watch(ctx, use, c.record) // pauses between its redirects, until ctx expires or is cancelled
		if !isRedirect(err) || time.Since(began) > patience {
			return err
		}
	}
}

func isRedirect(err error) bool {
	return redis.HasErrorPrefix(err, "ASK ") || redis.HasErrorPrefix(err, "MOVED ")
}
