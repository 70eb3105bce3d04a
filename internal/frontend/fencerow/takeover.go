package fencerow

import "github.com/chubbygo/chubby/fence"

// Exec sends statements in the caller's transaction, and reports whether the last one has changed or
// returned a row. It must not prepare them, or [LockRow] does not recognize Pgpool-II.
type Exec func(statements ...string) (hasRows bool, err error)

// LockRow locks the row of a lock, unless that has the token of s or a newer one. It adds a missing row.
// If an older holder is in the way, LockRow evicts it, or waits for it behind Pgpool-II. Fencing does not
// depend on LockRow, so continue with the UPDATE that sqlfence documents.
func LockRow(exec Exec, name string, s fence.Sequencer) error {
	isBlocked, err := exec(format(tryLockSQL, name, s), format(isBlockedSQL, name, s))
	if err != nil || !isBlocked {
		return err
	}
	// The question makes PostgreSQL log an error, so it is asked only if an older holder is in the way.
	isPgpool, err := detectPgpool(exec)
	if err != nil {
		return err
	}
	if isPgpool { // it would take an eviction for a failure of the primary, and start a failover
		_, err = exec(format(lockSQL, name, s))
	} else {
		_, err = exec(format(takeOverSQL, name, s))
	}
	return err
}

// detectPgpool asks for pool_version, which Pgpool-II answers itself. PostgreSQL returns an error
// instead, and the savepoint keeps the transaction usable after that error. Any error counts as
// PostgreSQL's, because Pgpool-II has no reason to refuse, and a broken connection sends nothing more.
func detectPgpool(exec Exec) (isPgpool bool, err error) {
	// The SELECT only makes this a batch. If BEGIN was part of a batch, as in contrib/pgx, Pgpool-II before
	// 4.3.6 would send a single SAVEPOINT to a standby that is not in the transaction.
	if _, err := exec("SELECT 1", "SAVEPOINT chubby_fence"); err != nil {
		return false, err
	}
	_, refusal := exec("SHOW pool_version")
	_, err = exec("ROLLBACK TO SAVEPOINT chubby_fence", "RELEASE SAVEPOINT chubby_fence")
	return refusal == nil, err
}
