//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"os/exec"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	etcdDefaultTTL             = 60 * time.Second // the default of concurrency.NewSession
	etcdDefaultElectionTimeout = time.Second
	etcdClientPort             = "2379"
	etcdPeerPort               = "2380"
)

// etcdSystem is etcd with concurrency.Mutex, in a session with the given TTL.
func etcdSystem(name string, ttl time.Duration) system {
	return system{
		name:          name,
		lease:         ttl,
		servers:       1,
		stopSignal:    syscall.SIGTERM,
		findServer:    func() (string, error) { return exec.LookPath("etcd") },
		prepareServer: func(j job) []string { return prepareEtcd(j, ttl) },
		findLeader:    findEtcdLeader,
		lock:          func(_ context.Context, j job) (grant, error) { return lockEtcd(j, ttl) },
	}
}

func prepareEtcd(j job, ttl time.Duration) []string {
	// etcd silently raises a TTL to one and a half election timeouts, rounded up to whole seconds.
	electionTimeout := min(etcdDefaultElectionTimeout, ttl/2)
	var cluster []string
	for _, host := range j.Servers {
		cluster = append(cluster, host+"=http://"+host+":"+etcdPeerPort)
	}
	clientURL, peerURL := "http://"+j.Host+":"+etcdClientPort, "http://"+j.Host+":"+etcdPeerPort
	return []string{
		"etcd",
		"--name", j.Host,
		"--election-timeout", fmt.Sprint(electionTimeout.Milliseconds()),
		"--heartbeat-interval", fmt.Sprint(electionTimeout.Milliseconds() / 10),
		"--data-dir", j.dataDir(),
		"--initial-cluster", strings.Join(cluster, ","),
		"--listen-client-urls", clientURL,
		"--advertise-client-urls", clientURL,
		"--listen-peer-urls", peerURL,
		"--initial-advertise-peer-urls", peerURL,
	}
}

func newEtcdClient(j job) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: withPort(j.Servers, etcdClientPort)}))
}

func findEtcdLeader(j job) int {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	client := newEtcdClient(j)
	defer client.Close()
	for i, endpoint := range client.Endpoints() {
		if status := must(client.Status(ctx, endpoint)); status.Leader == status.Header.MemberId {
			return i
		}
	}
	log.Fatal("etcd has no leader")
	return 0
}

func lockEtcd(j job, ttl time.Duration) (grant, error) {
	client := newEtcdClient(j)
	session, err := concurrency.NewSession(client, concurrency.WithTTL(int(ttl.Seconds())))
	if err != nil {
		client.Close()
		return grant{}, err
	}
	release := func() {
		session.Close() // this revokes the lease, which frees the lock
		client.Close()
	}
	mutex := concurrency.NewMutex(session, "/lock")
	if err := mutex.Lock(session.Ctx()); err != nil {
		release()
		return grant{}, err
	}
	return grant{
		token: uint64(mutex.Header().Revision),
		belief: func() belief {
			select {
			case <-session.Done():
				return lost
			default:
				return held
			}
		},
		release: release,
	}, nil
}
