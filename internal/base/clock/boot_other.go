//go:build !linux && !darwin

package clock

func bootID() string { return "" }
