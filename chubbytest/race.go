//go:build race

package chubbytest

import (
	"runtime"
	"sync"
)

// singleProcessor is shared by all simulations, because GOMAXPROCS is.
var singleProcessor struct {
	sync.Mutex
	users, before int
}

// avoidRaceDetectorCrash runs the process on one processor until restore is called.
//
// In Go 1.26, all timers of a synctest bubble share one context of the race detector, and the process
// can crash if two processors fire timers at once (https://go.dev/issue/78156). That would hit about one
// seed in a hundred. The detector still finds races on one processor, because it checks the order of
// events.
//
// Keep this workaround while chubby supports Go 1.26. CI would not notice its removal, because CI uses
// the race detector of Go 1.27.3, which has a context for each processor.
func avoidRaceDetectorCrash() (restore func()) {
	s := &singleProcessor
	s.Lock()
	defer s.Unlock()
	if s.users++; s.users == 1 {
		s.before = runtime.GOMAXPROCS(1)
	}
	return func() {
		s.Lock()
		defer s.Unlock()
		if s.users--; s.users == 0 {
			runtime.GOMAXPROCS(s.before)
		}
	}
}
