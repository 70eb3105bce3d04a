//go:build linux

package main

import (
	"encoding/json"
	"log"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/netns"
)

const (
	startTimeout    = 90 * time.Second  // how long A may take to get the lock at the start
	settleTime      = 5 * time.Second   // the least time between B's start and the fault
	handOverTimeout = 120 * time.Second // how long B may take to get the lock after a fault that removes A
	aftermathTime   = 10 * time.Second  // how long the run watches A after B's grant, or B after A's unlock
)

// run is one system under one fault, once.
type run struct {
	job
	system   system
	fault    fault
	machines map[string]*netns.Machine // by IP address
	proxy    *proxy                    // nil unless the fault is proxied

	servers []*process // in the order of job.Servers
	holder  *process   // A
	waiter  *process   // B
	third   *process   // the third replica of a cell with a mirror, or nil

	faultAt   time.Duration // when the fault began
	resumedAt time.Duration // when A was resumed after a pause, or 0
}

// runOnce performs a run, and prints its result.
func runOnce(j job) {
	check(netns.BecomeRouter())
	r := &run{
		job:      j,
		system:   systemNamed(j.System),
		fault:    faultNamed(j.Fault),
		machines: make(map[string]*netns.Machine),
	}
	r.createMachines()
	r.startServers()
	r.startClients()
	r.faultAt = now()
	r.fault.inject(r)
	switch {
	case r.system.replicas != 1: // B waits already
	case r.fault.endsProcess:
		r.startWaiter(holderHost)
	case !r.fault.survivable:
		r.startWaiter(waiterHost)
	}
	check(json.NewEncoder(os.Stdout).Encode(r.observe()))
}

// createMachines connects A, B and each server to the router.
func (r *run) createMachines() {
	count := r.system.servers
	if r.fault.killsLeader && r.system.findLeader != nil {
		count = 3
	}
	check(syscall.Mount("shm", "/dev/shm", "tmpfs", 0, "")) // a killed PostgreSQL leaves files there
	for n := 1; n <= 2+count; n++ {
		m := must(netns.NewRouted(n))
		r.machines[m.Addr] = m
		if m.Addr != holderHost && m.Addr != waiterHost {
			r.Servers = append(r.Servers, m.Addr)
		}
	}
	if r.system.replicas == 3 {
		r.machines[thirdHost] = must(netns.NewRouted(4))
	}
	if r.fault.proxied {
		r.proxy = startProxy()
	}
}

func (r *run) startServers() {
	r.servers = nil
	for _, host := range r.Servers {
		r.servers = append(r.servers, r.startOn(host, r.system.prepareServer))
	}
}

// startClients returns when A holds the lock, B waits for it, and the moment for the fault has
// come.
func (r *run) startClients() {
	r.holder = r.startOn(holderHost, func(j job) []string { return j.command(roleHolder) })
	if !waitUntil(startTimeout, r.holder.wasGranted) {
		log.Fatal("A does not get the lock")
	}
	if r.system.replicas != 1 {
		r.startWaiter(waiterHost)
	}
	if r.system.replicas == 3 {
		r.third = r.startOn(thirdHost, func(j job) []string { return j.command(roleIdleReplica) })
	}
	renewalInterval := r.system.lease / 3
	time.Sleep(settleTime + r.system.warmUp + time.Duration(r.Phase*float64(renewalInterval)))

	if r.system.holderLeads && r.system.findLeader(r.job) >= 0 {
		log.Fatal("the cell leader has changed before the fault")
	}
	if e := r.holder.event(eventLeads); r.system.replicas > 0 && (e == nil || int(e.token) != r.system.voters) {
		log.Fatal("A is not the Raft leader of a settled cell before the fault")
	}
	if r.holder.isDone() || r.waiter != nil && (r.waiter.wasGranted() || r.waiter.isDone()) {
		log.Fatal("the lock has moved before the fault")
	}
}

func (r *run) startWaiter(host string) {
	r.waiter = r.startOn(host, func(j job) []string { return j.command(roleWaiter) })
}

// startOn starts a program on a machine. command returns the program's command line.
func (r *run) startOn(host string, command func(job) []string) *process {
	j := r.job
	j.Host = host
	check(os.MkdirAll(j.dataDir(), 0o755))
	return startProcess(r.machines[host], command(j), filepath.Join(j.Dir, host+".log"))
}

// observe watches A and B after the fault.
func (r *run) observe() result {
	timeout := handOverTimeout
	if r.fault.survivable {
		timeout = r.system.lease*3/2 + 15*time.Second
	}
	if waitUntil(timeout, r.waiter.wasGranted) {
		waitUntil(aftermathTime, r.holder.isDone) // A may still believe that it holds the lock
	}

	samples := must(os.ReadFile(filepath.Join(r.Dir, samplesFile)))
	res := evaluate(observation{
		samples:     parseSamples(string(samples)),
		holderGrant: r.holder.event(eventGranted),
		waiterGrant: r.waiter.event(eventGranted),
		faultAt:     r.faultAt,
		resumedAt:   r.resumedAt,
		endAt:       now(),
	})
	res.System, res.Fault, res.Run = r.System, r.Fault, filepath.Base(r.Dir)

	// If A has kept the lock, check that B was still waiting: B must get the lock when A unlocks.
	if r.waiter != nil && !r.waiter.wasGranted() && !r.holder.isDone() {
		r.holder.signal(syscall.SIGTERM)
		res.Stuck = !waitUntil(aftermathTime, r.waiter.wasGranted)
	}
	return res
}

// waitUntil polls condition, and reports whether it became true within timeout. Events carry their
// own time, so the interval of polling does not enter the results.
func waitUntil(timeout time.Duration, condition func() bool) bool {
	deadline := now() + timeout
	for !condition() {
		if now() > deadline {
			return false
		}
		time.Sleep(200 * time.Millisecond)
	}
	return true
}
