package chubby

import (
	"time"

	"github.com/chubbygo/chubby/internal/base/notice"
)

// logLeadership logs that this process leads, if l is a leadership.
func (l *Lock) logLeadership() {
	if l.election {
		l.session.client.logElection("leading", "path", l.path, "sequencer", l.Sequencer().String())
	}
}

// logLeadershipEnd logs that this process leads no more, if l is a leadership.
func (l *Lock) logLeadershipEnd(cause string) {
	if l.election {
		l.session.client.logElection("no longer leading",
			"path", l.path, "sequencer", l.Sequencer().String(), "cause", cause)
	}
}

// logElection logs a line about an election. If there are very many, it logs a few each minute.
func (c *Client) logElection(message string, attrs ...any) {
	log := c.terms.log
	c.lines.Lock()
	if c.lines.elections.Take(time.Now()) {
		log = notice.Unlimited(log)
	}
	c.lines.Unlock()
	log.Info(message, attrs...)
}

// heldLeaderships returns the session's locks that campaigns have won. The caller holds s.mu.
func (s *Session) heldLeaderships() []*Lock {
	var led []*Lock
	for _, l := range s.mu.locks {
		if l.election {
			led = append(led, l)
		}
	}
	return led
}

// countLeaderships returns in how many elections this Client leads now, by its own clock.
func (c *Client) countLeaderships() int {
	count := 0
	now := c.terms.clock.Boot()
	for _, s := range c.all() {
		s.mu.Lock()
		if s.mu.state == SessionActive && now < s.mu.validUntil {
			count += len(s.heldLeaderships())
		}
		s.mu.Unlock()
	}
	return count
}
