package state

// LongestLockDelay returns the longest lock-delay of a holder or waiter in milliseconds, and its session.
func (s *State) LongestLockDelay() (v SessionView, delay uint64) {
	s.owners.all(func(_ string, o *owner) bool {
		if o.delay > delay {
			v, _ = s.Session(o.session)
			delay = o.delay
		}
		return true
	})
	return v, delay
}
