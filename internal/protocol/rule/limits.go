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

// Limits are chubby.Limits, where each is explained.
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
	leaseMin     = time.Second
	LeaseMax     = time.Hour
	GraceMax     = time.Hour
	valueMax     = 512 << 10 // so that a command with a few of them stays below command.Max
	PathMax      = 4 << 10
	depthMax     = 255
	NameMax      = 255
	TxnMax       = 256 // conditions and operations in one Txn
	LockDelayMax = time.Minute
	MaxHoldMax   = 30 * 24 * time.Hour
)

// WithDefaults gives each limit that is zero its default, and makes of a negative one, where that means none, the largest.
func (l Limits) WithDefaults() Limits {
	l.ValueBytes = cmp.Or(l.ValueBytes, 256<<10)
	l.PathBytes = cmp.Or(l.PathBytes, 1<<10)
	l.Depth = cmp.Or(l.Depth, 32)
	l.PendingCommands = cmp.Or(l.PendingCommands, 65536)
	l.PendingBytes = cmp.Or(l.PendingBytes, 64<<20)
	for _, f := range []struct {
		p *int
		d int
	}{{&l.Children, 1_000_000}, {&l.Entries, 10_000_000}, {&l.Sessions, 100_000}, {&l.Waiters, 1_000_000}, {&l.Watchers, 100_000}} {
		if *f.p = cmp.Or(*f.p, f.d); *f.p < 0 {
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

// Validate judges limits that withDefaults has filled.
func (l Limits) Validate(bad func(string, ...any)) {
	between := func(field string, v, lo, hi int64) {
		if v < lo || v > hi {
			bad("Limits.%s %d: use %d to %d, or 0 for the default", field, v, lo, hi)
		}
	}
	between("ValueBytes", int64(l.ValueBytes), 1, valueMax)
	between("PathBytes", int64(l.PathBytes), 2, PathMax)
	between("Depth", int64(l.Depth), 1, depthMax)
	between("PendingCommands", int64(l.PendingCommands), 1, 1<<20)
	between("PendingBytes", l.PendingBytes, command.Max, 1<<40)
}

// CheckLease judges the times of a session against each other and the cell's heartbeat.
func CheckLease(field string, lease, grace, heartbeat time.Duration) error {
	var errs []error
	if lease < leaseMin || lease > LeaseMax {
		errs = append(errs, fmt.Errorf("%w: %s %v: use %v to %v, or 0 for the default", fault.ErrBadOptions, field, lease, leaseMin, LeaseMax))
	} else if lease < 5*heartbeat {
		errs = append(errs, fmt.Errorf("%w: %s %v: shorter than 5 heartbeats of %v, so that one election would end it; use a longer lease or a shorter HeartbeatTimeout", fault.ErrBadOptions, field, lease, heartbeat))
	}
	if grace > GraceMax {
		errs = append(errs, fmt.Errorf("%w: grace period %v: use at most %v, or a negative one for none", fault.ErrBadOptions, grace, GraceMax))
	}
	return errors.Join(errs...)
}

// CheckName judges IDs and names of cells and sessions.
func CheckName(s string) error {
	switch {
	case s == "":
		return errors.New("empty")
	case len(s) > NameMax:
		return fmt.Errorf("%d bytes, at most %d", len(s), NameMax)
	case !printable(s):
		return errors.New("not printable UTF-8")
	}
	return nil
}

// Everywhere reports whether addr is that of a listener on all interfaces, which nobody can dial from elsewhere.
func Everywhere(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
}

func printable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

// VotersMax is how many members may have a vote. More make each write slower and hardly safer.
const VotersMax = 7

// CheckMember judges what a node that is to be taken in is called, and where it is said to be.
func CheckMember(id, addr string) error {
	if err := errors.Join(CheckName(id), CheckAddr(addr)); err != nil {
		return fmt.Errorf("%w: %q at %q: %w", fault.ErrBadOptions, id, addr, err)
	}
	return nil
}
