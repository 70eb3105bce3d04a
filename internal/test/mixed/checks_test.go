package mixed

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/chubbygo/chubby"
)

// await calls check until it returns nil. Its error says what is still missing.
func (c *cell) await(what string, check func() error) {
	c.t.Helper()
	deadline := time.Now().Add(patience)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			c.t.Fatalf("waited %v for %s: %v", patience, what, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// history returns the ledger as it is now. It fails the test if two holders have overlapped.
func (c *cell) history() history {
	c.t.Helper()
	f, err := os.Open(c.file("ledger"))
	c.must(err)
	defer f.Close()
	unread, err := io.ReadAll(io.NewSectionReader(f, int64(len(c.records))*RecordBytes, math.MaxInt32))
	c.must(err)
	for ; len(unread) >= RecordBytes; unread = unread[RecordBytes:] {
		r, err := ParseRecord(string(unread[:RecordBytes]))
		c.must(err)
		c.records = append(c.records, r)
	}
	c.must(c.records.checkTerms())
	return c.records
}

// verify ends a phase of a test. The cell must be healthy and in its epoch, the load must make
// progress, and each process must read all acknowledged writes.
func (c *cell) verify(phase string) {
	c.t.Helper()
	c.t.Logf("after %v: %s", time.Since(c.began).Round(time.Second), phase)
	s := c.awaitHealthy()
	c.awaitProgress()
	c.checkKeys()
	if s.Epoch != c.epoch {
		c.t.Fatalf("the cell has been lost: got the epoch %d, want %d", s.Epoch, c.epoch)
	}
}

// awaitHealthy waits until the running nodes are ready, are the only members of one cell, and can
// lose a voter if they are three or more. It returns the status of the Raft leader.
func (c *cell) awaitHealthy() (leader chubby.Status) {
	c.t.Helper()
	c.await("a healthy cell", func() error {
		leader = chubby.Status{}
		cells := make(map[string]bool)
		for _, p := range c.nodes {
			s := c.ask(p, Status).Status
			if !s.Ready || len(s.Members) != len(c.nodes) {
				return fmt.Errorf("%s has the members %+v, and waits for %q", p.name, s.Members, s.Waits)
			}
			if s.Role == chubby.RoleLeader {
				leader = s
			}
			cells[s.CellID] = true
		}
		if len(cells) > 1 || leader.ID == "" || len(c.nodes) >= 3 && leader.Tolerated < 1 {
			return fmt.Errorf("there are %d cells, and the Raft leader %q tolerates %d failures", len(cells), leader.ID, leader.Tolerated)
		}
		return nil
	})
	return leader
}

// awaitProgress waits until each process has written five more keys and has held the lock again, and
// until a leader has worked. The service pauses between writes, so that takes at least 0.4 s.
func (c *cell) awaitProgress() {
	c.t.Helper()
	before := len(c.history())
	c.await("progress", func() error {
		since, leaderSteps := c.history()[before:], 0
		for _, p := range c.running() {
			keys, terms := since.count(p.name, Wrote, KeysPath), since.count(p.name, Began, LockPath)
			if keys < 5 || terms == 0 {
				return fmt.Errorf("%s has written %d keys, and has got the lock %d times", p.name, keys, terms)
			}
			leaderSteps += since.count(p.name, Worked, ElectionPath)
		}
		if leaderSteps == 0 {
			return errors.New("no leader works")
		}
		return nil
	})
}

// checkKeys checks the keys through each process, because each node reads its own copy.
func (c *cell) checkKeys() {
	c.t.Helper()
	acknowledged := c.history()
	for _, p := range c.running() {
		if err := acknowledged.checkKeys(c.askUntilDone(p, Read).Keys, c.mayBeLost); err != nil {
			c.t.Fatalf("%s: %v", p.name, err)
		}
	}
}

// checkLogs fails the test if a process has warned of an unknown call, which no update should cause.
func (c *cell) checkLogs() {
	for _, p := range c.started {
		text, err := os.ReadFile(p.log)
		c.must(err)
		for line := range strings.Lines(string(text)) {
			if strings.Contains(line, "does not know a call") {
				c.t.Errorf("%s has logged: %s", p.name, line)
				break
			}
		}
	}
}

// awaitAgreement waits until each node has compared the hash of its state with the other nodes, after
// the present entry of the log. A node stops if its release has executed a command differently.
func (c *cell) awaitAgreement() {
	c.t.Helper()
	const markEvery = 1000 // The nodes compare their hashes only at the multiples of this index.
	mark := (c.awaitHealthy().CommitIndex/markEvery + 1) * markEvery
	for c.awaitHealthy().CommitIndex <= mark {
		c.awaitProgress() // On a busy machine, a single wait for so many entries could time out.
	}
	c.await("the comparison of the states", func() error {
		for _, p := range c.nodes {
			if s := c.ask(p, Status).Status; s.AgreedIndex < mark {
				return fmt.Errorf("%s agrees up to entry %d, want %d; it has %d", p.name, s.AgreedIndex, mark, s.AppliedIndex)
			}
		}
		return nil
	})
}

// checkLevel fails the test if a node has passed the feature level want, and reports a node that is below it.
func (c *cell) checkLevel(want uint32) error {
	c.t.Helper()
	var errs []error
	for _, p := range c.nodes {
		switch got := c.ask(p, Status).CellLevel; {
		case got > want:
			c.t.Fatalf("%s: the cell has feature level %d, want %d", p.name, got, want)
		case got < want:
			errs = append(errs, fmt.Errorf("%s has level %d", p.name, got))
		}
	}
	return errors.Join(errs...)
}

func (c *cell) awaitLevel(want uint32) {
	c.t.Helper()
	c.await(fmt.Sprint("feature level ", want), func() error { return c.checkLevel(want) })
}

// awaitNewEpoch waits for the cell that replaces a lost cell, and returns its Raft leader's status.
func (c *cell) awaitNewEpoch() chubby.Status {
	c.t.Helper()
	s := c.awaitHealthy()
	if s.Epoch <= c.epoch {
		c.t.Fatalf("got the epoch %d after %d, want a greater one", s.Epoch, c.epoch)
	}
	c.epoch = s.Epoch
	return s
}

// lastWrite returns the newest acknowledged revision.
func (c *cell) lastWrite() uint64 {
	return slices.MaxFunc(c.history(), func(a, b Record) int { return cmp.Compare(a.Revision, b.Revision) }).Revision
}
