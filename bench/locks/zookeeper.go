//go:build linux

package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/go-zookeeper/zk"
)

const (
	zooKeeperSession = 10 * time.Second // the client has no default
	zooKeeperTick    = 2 * time.Second  // as in Debian's zoo.cfg
	zooKeeperPort    = "2181"
	zooKeeperJar     = "/usr/share/java/zookeeper.jar" // where Debian installs it
)

// zooKeeperSystem is ZooKeeper with the Lock of go-zookeeper. The server allows sessions of 2 to 20
// ticks, and expires them only at a tick.
func zooKeeperSystem(name string, session, tick time.Duration) system {
	return system{
		name:          name,
		lease:         session,
		servers:       1,
		stopSignal:    syscall.SIGTERM,
		findServer:    findZooKeeper,
		prepareServer: func(j job) []string { return prepareZooKeeper(j, tick) },
		findLeader:    findZooKeeperLeader,
		lock:          func(_ context.Context, j job) (grant, error) { return lockZooKeeper(j, session) },
	}
}

func findZooKeeper() (string, error) {
	if _, err := os.Stat(zooKeeperJar); err != nil {
		return "", err
	}
	return exec.LookPath("java")
}

// prepareZooKeeper gives the servers as much time for each other as Debian's zoo.cfg does, whatever
// the tick is.
func prepareZooKeeper(j job, tick time.Duration) []string {
	config := []string{
		fmt.Sprintf("tickTime=%d", tick.Milliseconds()),
		fmt.Sprintf("initLimit=%d", 10*zooKeeperTick/tick),
		fmt.Sprintf("syncLimit=%d", 5*zooKeeperTick/tick),
		"clientPort=" + zooKeeperPort,
		"admin.enableServer=false",
		"dataDir=" + j.dataDir(),
	}
	if len(j.Servers) > 1 {
		for i, host := range j.Servers {
			config = append(config, fmt.Sprintf("server.%d=%s:2888:3888", i+1, host))
		}
	}
	configPath := filepath.Join(j.dataDir(), "zoo.cfg")
	check(os.WriteFile(configPath, []byte(strings.Join(config, "\n")), 0o644))
	id := strconv.Itoa(slices.Index(j.Servers, j.Host) + 1)
	check(os.WriteFile(filepath.Join(j.dataDir(), "myid"), []byte(id), 0o644))
	return []string{
		"java",
		"-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", // for a quick start
		"-cp", zooKeeperJar + ":/usr/share/java/slf4j-simple.jar",
		"org.apache.zookeeper.server.quorum.QuorumPeerMain", configPath,
	}
}

// findZooKeeperLeader waits until all servers serve, because a failover needs both followers.
func findZooKeeperLeader(j job) int {
	for range 30 {
		var modes []string
		for _, addr := range withPort(j.Servers, zooKeeperPort) {
			modes = append(modes, askZooKeeperMode(addr))
		}
		if i := slices.Index(modes, "leader"); i >= 0 && !slices.Contains(modes, "") {
			return i
		}
		time.Sleep(time.Second)
	}
	log.Fatal("ZooKeeper has no leader")
	return 0
}

// askZooKeeperMode returns "leader" or "follower", or "" if the server does not serve yet.
func askZooKeeperMode(addr string) string {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		return ""
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(5 * time.Second))
	io.WriteString(conn, "srvr")
	answer, _ := io.ReadAll(conn) // after an error the response has no mode
	_, rest, _ := strings.Cut(string(answer), "Mode: ")
	mode, _, _ := strings.Cut(rest, "\n")
	return mode
}

func lockZooKeeper(j job, sessionTimeout time.Duration) (grant, error) {
	conn, _, err := zk.Connect(withPort(j.Servers, zooKeeperPort), sessionTimeout)
	if err != nil {
		return grant{}, err
	}
	lock := zk.NewLock(conn, "/lock", zk.WorldACL(zk.PermAll))
	if err := lock.Lock(); err != nil {
		conn.Close() // a failed Lock may have left its node in the queue
		return grant{}, err
	}
	session := conn.SessionID()
	token, err := readZooKeeperToken(conn)
	if err != nil {
		conn.Close()
		return grant{}, err
	}
	return grant{
		token: token,
		belief: func() belief {
			switch state := conn.State(); {
			case conn.SessionID() != session:
				return lost
			case state != zk.StateHasSession:
				return inDoubt
			}
			return held
		},
		release: func() {
			lock.Unlock()
			conn.Close()
		},
	}, nil
}

// readZooKeeperToken derives a fencing token from the sequence number of the holder's node. Lock
// does not return that number, but it is the lowest in the queue.
func readZooKeeperToken(conn *zk.Conn) (uint64, error) {
	const digits = 10 // the length of the sequence number at the end of a node's name
	queue, _, err := conn.Children("/lock")
	if err != nil {
		return 0, err
	}
	lowest := uint64(math.MaxUint64)
	for _, name := range queue {
		lowest = min(lowest, must(strconv.ParseUint(name[len(name)-digits:], 10, 64)))
	}
	return lowest + 1, nil // the numbers start at 0, which would mean "no token"
}
