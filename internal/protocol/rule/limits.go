package rule

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state/command"
)

// Limits has the fields of chubby.Limits, which explains them.
type Limits struct {
	ValueBytes      int
	PathBytes       int
	Depth           int
	Children        int
	Entries         int
	Sessions        int
	Waiters         int
	Watchers        int
	PendingCommands int
	PendingBytes    int64
	TotalBytes      int64
	MinFreeDisk     int64
}

const (
	minLease      = time.Second
	LeaseMax      = time.Hour
	GraceMax      = time.Hour
	maxValueBytes = 512 << 10 // so that a command with a few of them stays below command.Max
	PathMax       = 4 << 10
	maxDepth      = 255
	NameMax       = 255
	TxnMax        = 256 // conditions and operations in one Txn
	LockDelayMax  = time.Minute
	MaxHoldMax    = 30 * 24 * time.Hour
)

// WithDefaults gives each limit that is zero its default. Where a negative limit means no limit, it
// becomes the largest value.
func (l Limits) WithDefaults() Limits {
	l.ValueBytes = cmp.Or(l.ValueBytes, 256<<10)
	l.PathBytes = cmp.Or(l.PathBytes, 1<<10)
	l.Depth = cmp.Or(l.Depth, 32)
	l.PendingCommands = cmp.Or(l.PendingCommands, 65536)
	l.PendingBytes = cmp.Or(l.PendingBytes, 64<<20)
	for _, f := range []struct {
		p *int
		d int
	}{
		{&l.Children, 1_000_000},
		{&l.Entries, 10_000_000},
		{&l.Sessions, 100_000},
		{&l.Waiters, 1_000_000},
		{&l.Watchers, 100_000},
	} {
		*f.p = cmp.Or(*f.p, f.d)
		if *f.p < 0 {
			*f.p = math.MaxInt
		}
	}
	l.TotalBytes = cmp.Or(l.TotalBytes, 4<<30)
	if l.TotalBytes < 0 {
		l.TotalBytes = math.MaxInt64
	}
	l.MinFreeDisk = cmp.Or(l.MinFreeDisk, 64<<20)
	return l
}

// WithQuotaFor gives TotalBytes and Entries, if they are zero, the defaults for a process with the given
// memory limit.
func (l Limits) WithQuotaFor(memoryBytes int64) Limits {
	const (
		// The contents get one part, and the keys' overhead another. The rest is for the Raft log, the
		// snapshot in memory, and a second state while a snapshot is installed.
		parts       = 6
		bytesPerKey = 215 // measured by bench/memory
	)
	usual := Limits{}.WithDefaults()
	l.TotalBytes = cmp.Or(l.TotalBytes, min(memoryBytes/parts, usual.TotalBytes))
	l.Entries = cmp.Or(l.Entries, int(min(memoryBytes/parts/bytesPerKey, int64(usual.Entries))))
	return l
}

// Validate checks limits that WithDefaults has filled, and calls bad for each one that is out of
// range.
func (l Limits) Validate(bad func(string, ...any)) {
	between := func(field string, v, lo, hi int64) {
		if v < lo || v > hi {
			bad("Limits.%s %d: use %d to %d, or 0 for the default", field, v, lo, hi)
		}
	}
	between("ValueBytes", int64(l.ValueBytes), 1, maxValueBytes)
	between("PathBytes", int64(l.PathBytes), 2, PathMax)
	between("Depth", int64(l.Depth), 1, maxDepth)
	between("PendingCommands", int64(l.PendingCommands), 1, 1<<20)
	between("PendingBytes", l.PendingBytes, command.Max, 1<<40)
}

// CheckLease checks a session's lease and grace period against their bounds and the cell's
// heartbeat.
func CheckLease(field string, lease, grace, heartbeat time.Duration) error {
	var errs []error
	if lease < minLease || lease > LeaseMax {
		errs = append(errs, fmt.Errorf("%w: %s %v: use %v to %v, or 0 for the default",
			fault.ErrBadOptions, field, lease, minLease, LeaseMax))
	} else if lease < 5*heartbeat {
		errs = append(errs, fmt.Errorf("%w: %s %v: shorter than 5 heartbeats of %v, "+
			"so that one election would end it; use a longer lease or a shorter HeartbeatTimeout",
			fault.ErrBadOptions, field, lease, heartbeat))
	}
	if grace > GraceMax {
		errs = append(errs, fmt.Errorf("%w: grace period %v: use at most %v, or a negative one for none",
			fault.ErrBadOptions, grace, GraceMax))
	}
	return errors.Join(errs...)
}

// FitDefaultLease returns the default lease of a remote client: lease, unless CheckLease would refuse
// it. It then returns 20 heartbeat timeouts, which outlast a broken link between members.
func FitDefaultLease(lease, heartbeat time.Duration) time.Duration {
	if lease >= 5*heartbeat {
		return lease
	}
	return min(20*heartbeat, LeaseMax)
}

// CheckName checks a node ID, or the name of a cell or a session.
func CheckName(s string) error {
	switch {
	case s == "":
		return errors.New("empty")
	case len(s) > NameMax:
		return fmt.Errorf("%d bytes, at most %d", len(s), NameMax)
	case !isPrintable(s):
		return errors.New("not printable UTF-8")
	}
	return nil
}

// Everywhere reports whether addr means all interfaces, which another machine cannot dial.
func Everywhere(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

func isPrintable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

// VotersMax is how many members may have a vote. More make each write slower and hardly safer.
const VotersMax = 7

// CheckMember checks the ID and the address of a node that is to become a member.
func CheckMember(id, addr string) error {
	if err := errors.Join(CheckName(id), CheckAddr(addr)); err != nil {
		return fmt.Errorf("%w: %q at %q: %w", fault.ErrBadOptions, id, addr, err)
	}
	return nil
}
