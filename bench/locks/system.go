//go:build linux

package main

import (
	"context"
	"log"
	"syscall"
	"time"
)

// tunedLease is chubby's default lease. The systems whose names end in "-12s" are tuned to it.
const tunedLease = 12 * time.Second

// system is a lock service together with its client library and their settings.
type system struct {
	name        string
	lease       time.Duration  // only tells the run how long to pause A and to watch
	servers     int            // the number of processes besides A and B
	holderLeads bool           // A is itself a server, and leads the others
	stopSignal  syscall.Signal // the signal that shuts a server down gracefully

	// replicas is the size of a cell with a mirror, and 0 for other systems. With one replica, B
	// starts only when A is gone. A third replica locks nothing.
	replicas       int
	voters         int  // how many of the replicas vote once the cell has settled
	releaseOnCrash bool // the option of the replicas
	// warmUp is how much longer than settleTime B needs to be ready for a fault.
	warmUp time.Duration

	// findServer returns the path of the server's program. It is nil if the server is this program.
	findServer func() (string, error)
	// prepareServer sets up the data folder of a server if necessary, and returns its command line.
	prepareServer func(job) []string
	// findLeader returns the index of the leader in job.Servers, or -1 if A leads. It is nil if the
	// system elects no leader.
	findLeader func(job) int
	// lock creates a client, and waits until the client holds the lock.
	lock func(context.Context, job) (grant, error)
}

// allSystems lists the rows of the tables. The file of each system has all its settings.
func allSystems() []system {
	var systems []system
	for _, variant := range chubbyVariants() {
		systems = append(systems, variant.system())
	}
	return append(systems,
		mirrorSystem("chubby-release-mirror-1", 1, true),
		mirrorSystem("chubby-release-mirror-2", 2, true),
		mirrorSystem("chubby-release-mirror-3", 3, true),
		mirrorSystem("chubby-mirror-1", 1, false),
		mirrorSystem("chubby-mirror-2", 2, false),
		mirrorSystem("chubby-mirror-3", 3, false),
		etcdSystem("etcd", etcdDefaultTTL),
		etcdSystem("etcd-12s", tunedLease),
		etcdSystem("etcd-3s", 3*time.Second),
		etcdSystem("etcd-1s", time.Second),
		zooKeeperSystem("zookeeper", zooKeeperSession, zooKeeperTick),
		zooKeeperSystem("zookeeper-3s", 3*time.Second, 150*time.Millisecond),
		zooKeeperSystem("zookeeper-1s", time.Second, 50*time.Millisecond),
		redisSystem("redis", redisDefaultExpiry),
		redisSystem("redis-3s", 3*time.Second),
		redisSystem("redis-1s", time.Second),
		postgresSystem("postgres", tunedLease, ""),
		postgresSystem("postgres-12s", tunedLease, postgresKeepalives12s),
		postgresSystem("postgres-3s", 3*time.Second, postgresKeepalives3s),
		postgresSystem("postgres-2s", 2*time.Second, postgresKeepalives2s),
	)
}

func systemNamed(name string) system {
	for _, s := range allSystems() {
		if s.name == name {
			return s
		}
	}
	log.Fatalf("unknown system %q", name)
	return system{}
}
