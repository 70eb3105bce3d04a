package session

// OptionMarks is embedded in chubby.LockOption. It lets the recipes and the command reach options
// without an exported name in package chubby.
type OptionMarks struct {
	watchdog     bool
	defaultValue bool
}

// WatchdogMarks returns the marks of the option Watchdog.
func WatchdogMarks() OptionMarks { return OptionMarks{watchdog: true} }

func (m OptionMarks) marks() OptionMarks { return m }
func (m *OptionMarks) markDefaultValue() { m.defaultValue = true }

type marked interface{ marks() OptionMarks }

// IsWatchdog reports whether a chubby.LockOption is the option Watchdog. A recipe that passes
// options on to RunLeader refuses that one.
func IsWatchdog[Option marked](o Option) bool { return o.marks().watchdog }

// IsDefaultValue reports whether a chubby.LockOption comes from DefaultValue.
func IsDefaultValue[Option marked](o Option) bool { return o.marks().defaultValue }

// DefaultValue returns the chubby.LockOption that sets [LockRequest.IsDefault] in a campaign.
func DefaultValue[Option any, P interface {
	*Option
	markDefaultValue()
}]() (o Option) {
	P(&o).markDefaultValue()
	return o
}
