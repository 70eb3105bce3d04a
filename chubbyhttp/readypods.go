package chubbyhttp

import (
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"
	"weak"

	"github.com/chubbygo/chubby"
)

const (
	// dnsCacheTime is how long DNS may repeat an empty response, as in a cluster that kubeadm sets up.
	// The probe adds this time only after it has seen a ready pod, so that a correction rolls out
	// quickly if no pod works. So a pod that has seen a ready old pod passes after 40 s in which DNS
	// lists none, and any other pod after noCellTime.
	dnsCacheTime = 30 * time.Second
	// maxServices bounds readyPods.clearSince, because anybody can name a Service. At the bound, all
	// waits restart.
	maxServices = 64
)

// readyPods remembers what the requests of the startup probe have learned about the ready pods.
type readyPods struct {
	mu sync.Mutex
	// clearSince says since when each check of a Service has succeeded. A failure removes the entry.
	clearSince map[string]time.Time
	lastSeen   time.Time // when DNS last listed a ready pod that may be in a cell
}

// readyPodsByNode maps a weak.Pointer[chubby.Node] to its *readyPods, until the node is collected.
// A handler cannot keep this state, because a program may build a handler for each request.
var readyPodsByNode sync.Map

func loadReadyPods(node *chubby.Node) *readyPods {
	key := weak.Make(node)
	pods, loaded := readyPodsByNode.LoadOrStore(key, &readyPods{clearSince: make(map[string]time.Time)})
	if !loaded {
		runtime.AddCleanup(node, readyPodsByNode.Delete, any(key))
	}
	return pods.(*readyPods)
}

// record notes err, the result of checkReadyPods. It returns an error until DNS has shown for long
// enough that no ready pod can be in a cell.
func (r *readyPods) record(service string, err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if errors.Is(err, errReadyPod) {
		r.lastSeen = time.Now()
	}
	if err != nil {
		delete(r.clearSince, service)
		return err
	}
	if r.clearSince[service].IsZero() {
		if len(r.clearSince) >= maxServices {
			clear(r.clearSince)
		}
		r.clearSince[service] = time.Now()
	}
	if wait := dnsCacheTime + noCellTime; time.Since(r.lastSeen) < wait {
		return fmt.Errorf("in the last %v, DNS has listed %w", wait, errReadyPod)
	}
	if time.Since(r.clearSince[service]) < noCellTime {
		return fmt.Errorf("%s must show no sign of a cell for %v", service, noCellTime)
	}
	return nil
}

// restartWait forgets the checks that have succeeded.
func (r *readyPods) restartWait() {
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.clearSince)
}
