package risk

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// These risks are those of replicas that have a mirror and no Join.

const (
	// maxTakeoverTime is the longest wait after a crash that is not reported.
	maxTakeoverTime = 2 * time.Minute
	// addressFailuresToReport is how many checks of an address must fail in a row.
	addressFailuresToReport = 2

	fixTakeover = "give that session a shorter lease (SessionLease or SessionOptions.Lease), or its locks a shorter LockDelay. " +
		"Or give the replicas Join and Expect, with which a long lease delays only its own locks"
	fixOwnAddress = "before you start or restart a replica, check the firewall, and set Advertise to an address " +
		"at which the other replicas reach this one. Behind NAT the address may be right, and this report ends when a second replica has joined"
	fixApplicant = "before you restart the members, stop that replica, or " + cure.OwnAddress
)

// Promise is the longest lease or lock-delay of a cell. The zero value means that none is longer than usual.
type Promise struct {
	Lasts   time.Duration
	Session uint64
	Name    string
}

// CheckTakeover reports the sessions that make a new cell wait for long after a crash.
func CheckTakeover(wait time.Duration, lease, delay Promise) Risk {
	var causes []string
	if lease.Lasts > 0 {
		causes = append(causes, fmt.Sprintf("session %d named %q has a lease of %v", lease.Session, lease.Name, lease.Lasts))
	}
	if delay.Lasts > 0 {
		causes = append(causes, fmt.Sprintf("session %d named %q has a lock-delay of %v", delay.Session, delay.Name, delay.Lasts))
	}
	if wait <= maxTakeoverTime || len(causes) == 0 {
		return Risk{}
	}
	return Risk{fmt.Sprintf("%s, so if most replicas crash, all keys and locks are unavailable for %v",
		strings.Join(causes, ", and "), wait.Round(time.Second)), fixTakeover}
}

var sessionName = regexp.MustCompile(` named "(\\.|[^"\\])*"`)

// HideNames returns a cause without the names of sessions.
func HideNames(cause string) string { return sessionName.ReplaceAllString(cause, "") }

// Addresses is what the Raft leader has learned of advertised addresses in one check.
type Addresses struct {
	Own       error // why its own address does not lead to it; nil if it does, or if another member has reached it
	Applicant error // why it could not reach a replica that has asked to join since the last check
}

// AddressHistory is the latest Addresses, and how often their faults were seen in a row.
type AddressHistory struct {
	last           Addresses
	own, applicant int
}

// Next returns the history after a.
func (h AddressHistory) Next(a Addresses) AddressHistory {
	next := AddressHistory{last: a}
	if a.Own != nil {
		next.own = h.own + 1
	}
	if a.Applicant != nil {
		next.applicant = h.applicant + 1
	}
	return next
}

// CheckAdvertise reports a replica that shuts all others out whenever it holds the mirror's lease.
func (h AddressHistory) CheckAdvertise() Risk {
	switch {
	case h.applicant >= addressFailuresToReport:
		return Risk{"a replica cannot join, and shuts the others out if it takes over after a restart: " +
			h.last.Applicant.Error(), fixApplicant}
	case h.own >= addressFailuresToReport:
		return Risk{"no other replica could join, as in a rolling update, " +
			"because this replica does not reach itself at the address in the mirror: " + h.last.Own.Error(), fixOwnAddress}
	}
	return Risk{}
}
