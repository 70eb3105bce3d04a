package sim

import (
	"slices"
	"time"
)

// strategy is how a Deployment of Kubernetes replaces its pods.
type strategy struct {
	surge       int           // how many pods may exist beyond the wanted number
	unavailable int           // how many of the wanted pods may be unavailable
	minReady    time.Duration // how long a pod must be ready before it counts as available
	ending      ending        // how the old pods end
}

// oneByOne returns the strategy of the example manifest, with or without minReadySeconds.
func (f *fleet) oneByOne(how ending) strategy {
	return strategy{surge: 1, minReady: pick(f.rng, 0, 0, 10*time.Second), ending: how}
}

// rollOut replaces the pods by want pods of f.version, and fails if that stalls.
func (f *fleet) rollOut(want int, s strategy) {
	f.logf("rollout of %+v with %+v", f.version, s)
	for !f.rolledOut(want) {
		if !f.awaitCondition(func() bool { return f.reconcile(want, s) || f.rolledOut(want) }) {
			f.fatalf("the rollout stalls for %v", healTime)
		}
	}
}

// rollOutFor is rollOut for a version that is expected to stall. It returns after d.
func (f *fleet) rollOutFor(d time.Duration, want int, s strategy) {
	f.logf("rollout of %+v with %+v", f.version, s)
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		f.reconcile(want, s)
	}
}

func (f *fleet) rolledOut(want int) bool {
	all := f.replicas()
	return len(all) == want && !slices.ContainsFunc(all, func(r *replica) bool {
		return r.version != f.version || !r.isAvailable(0)
	})
}

// reconcile is one pass of a Deployment's controller. It reports whether it created or removed a
// pod.
func (f *fleet) reconcile(want int, s strategy) bool {
	var broken, old []*replica // pods of other versions that are unavailable, and available
	current, currentAvailable := 0, 0
	all := f.replicas()
	for _, r := range all {
		switch available := r.isAvailable(s.minReady); {
		case r.version == f.version && available:
			current++
			currentAvailable++
		case r.version == f.version:
			current++
		case r.isAvailable(0):
			old = append(old, r)
		default:
			broken = append(broken, r)
		}
	}
	if n := min(want+s.surge-len(all), want-current); n > 0 {
		made := f.createReplicas(n, f.version)
		f.sleep(2 * time.Second) // the name service lists a pod before its process runs
		if n == 1 && len(broken) == 0 && f.version.crashAfter == 0 && !f.version.missing {
			f.bringUp(made[0])
		}
		f.startAll(made)
		return true
	}
	// Pods that are not available go first.
	surplus := len(broken) + len(old) + currentAvailable - (want - s.unavailable)
	victims := append(broken, old...)
	victims = victims[:max(min(surplus, len(victims)), 0)]
	if len(victims) > 0 {
		f.removeReplicas(s.ending, victims...)
	}
	return len(victims) > 0
}

// replacePod removes a pod and returns its successor, which is not started yet. Sometimes the
// successor gets the same address.
func (f *fleet) replacePod(r *replica, how ending) *replica {
	f.removeReplicas(how, r)
	if oneIn(f.rng, 3) {
		f.countEvent("address used again")
		return f.addReplica(&replica{host: r.host, version: f.version})
	}
	return f.createReplicas(1, f.version)[0]
}

// newVersion makes the operator's next release, often with another setting.
func (f *fleet) newVersion() {
	f.version.number++
	switch f.rng.IntN(4) {
	case 0:
		f.version.cacheBytes = 1<<20 - f.version.cacheBytes
	case 1:
		f.version.heartbeat = pick(f.rng, 200*time.Millisecond, 500*time.Millisecond)
	}
}

// deployVersion brings f.version to all replicas, one after the other.
func (f *fleet) deployVersion(how ending) {
	if f.config.diskless() {
		f.rollOut(len(f.replicas()), f.oneByOne(how))
		return
	}
	for _, r := range shuffled(f.rng, f.replicas()) {
		f.restart(r, how, f.version)
	}
}

// restart restarts a replica with another version, and waits until it is ready.
func (f *fleet) restart(r *replica, how ending, v version) {
	f.stop(r, how)
	r.version = v
	f.sleep(pick(f.rng, 100*time.Millisecond, 5*time.Second))
	f.bringUp(r)
}
