//go:build linux

package main

import (
	"log"
	"slices"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/netns"
)

// outageTime is how long the faults "outage" and "unreachable" last.
const outageTime = 30 * time.Second

// fault is one way to disturb a run.
type fault struct {
	name string
	// survivable means that A (the holder) keeps running, and reaches the servers whenever B (the
	// waiter) does. A system need not take the lock from A under such a fault.
	survivable  bool
	proxied     bool // all TCP connections of A pass through a proxy
	killsLeader bool // a system that elects a leader gets three servers
	endsProcess bool // A exits, and its machine could start it again
	// inject returns when the fault is over, or when a permanent fault is in place.
	inject func(*run)
}

func allFaults() []fault {
	return []fault{
		{name: "unlock", endsProcess: true, inject: func(r *run) { r.holder.stop(syscall.SIGTERM) }},
		{name: "kill", endsProcess: true, inject: (*run).killHolder},
		{name: "kill-all", inject: (*run).restartReplicas},
		{name: "kill-proxied", proxied: true, endsProcess: true, inject: (*run).killHolder},
		{name: "power-off", inject: (*run).powerOffHolder},
		{name: "cut-off", inject: (*run).cutOffHolder},
		{name: "pause", inject: (*run).pauseHolder},

		{name: "none", survivable: true, proxied: true, inject: func(*run) {}},
		{name: "busy", survivable: true, inject: func(r *run) { r.holder.signal(busySignal) }},
		{name: "reset", survivable: true, proxied: true, inject: func(r *run) { r.proxy.sever(severWithReset) }},
		{name: "half-open", survivable: true, proxied: true, inject: func(r *run) { r.proxy.sever(severSilently) }},
		{name: "restart", survivable: true, inject: func(r *run) { r.restartServers(r.system.stopSignal, 0) }},
		{name: "failover", survivable: true, killsLeader: true, inject: (*run).killLeader},
		{name: "outage", survivable: true, inject: func(r *run) { r.restartServers(syscall.SIGKILL, outageTime) }},
		{name: "unreachable", survivable: true, inject: (*run).cutOffServers},
	}
}

// appliesTo reports whether a run of s under f would measure anything.
func (f fault) appliesTo(s system) bool {
	switch f.name {
	case "failover":
		return !s.holderLeads // otherwise the fault "kill" covers this
	case "kill-all":
		return s.replicas == 3
	case "pause":
		return s.replicas != 1 // B would start only after the pause
	}
	return true
}

func faultNamed(name string) fault {
	for _, f := range allFaults() {
		if f.name == name {
			return f
		}
	}
	log.Fatalf("unknown fault %q", name)
	return fault{}
}

func (r *run) killHolder() { r.holder.stop(syscall.SIGKILL) }

// restartReplicas kills all three replicas at the same moment, and restarts them on their machines.
// All three ask for the lock again, and the one that gets it counts as B.
func (r *run) restartReplicas() {
	stopTogether(syscall.SIGKILL, r.holder, r.waiter, r.third)
	var waiters []*process
	for _, host := range []string{holderHost, waiterHost, thirdHost} {
		r.startWaiter(host)
		waiters = append(waiters, r.waiter)
	}
	if !waitUntil(handOverTimeout, func() bool { return slices.ContainsFunc(waiters, (*process).wasGranted) }) {
		log.Fatal("no replica gets the lock after the restart")
	}
	r.waiter = waiters[slices.IndexFunc(waiters, (*process).wasGranted)]
}

// powerOffHolder takes A's link down before it kills A, so that no FIN or reset reaches the
// servers.
func (r *run) powerOffHolder() {
	check(r.machines[holderHost].IP("link set eth0 down"))
	r.faultAt = now()
	r.killHolder()
}

func (r *run) cutOffHolder() {
	partition([]string{holderHost}, []string{netns.Subnet})
	r.faultAt = now()
}

// pauseHolder stops A for 10 s longer than its lease.
func (r *run) pauseHolder() {
	r.holder.signal(syscall.SIGSTOP)
	time.Sleep(r.system.lease + 10*time.Second)
	r.resumedAt = now()
	r.holder.signal(syscall.SIGCONT)
}

// killLeader kills the leader of the servers permanently. If there is only one server, killLeader
// restarts it at once.
func (r *run) killLeader() {
	if len(r.servers) == 1 {
		r.restartServers(syscall.SIGKILL, 0)
		return
	}
	leader := r.servers[r.system.findLeader(r.job)]
	r.faultAt = now()
	leader.stop(syscall.SIGKILL)
}

// cutOffServers separates A, B and a third replica from the servers for outageTime.
func (r *run) cutOffServers() {
	heal := partition([]string{holderHost, waiterHost, thirdHost}, r.Servers)
	r.faultAt = now()
	time.Sleep(outageTime)
	heal()
}

// restartServers ends all servers at the same moment, and restarts them after downtime.
func (r *run) restartServers(signal syscall.Signal, downtime time.Duration) {
	stopTogether(signal, r.servers...)
	time.Sleep(downtime)
	r.startServers()
}
