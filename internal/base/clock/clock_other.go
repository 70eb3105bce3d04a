//go:build !linux

package clock

func systemClock() Clock { return Time() }
