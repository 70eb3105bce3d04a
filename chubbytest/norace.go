//go:build !race

package chubbytest

func avoidRaceDetectorCrash() (restore func()) { return func() {} }
