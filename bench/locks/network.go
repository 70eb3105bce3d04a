//go:build linux

package main

import (
	"fmt"
	"log"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
)

// Each machine has a /24 network within subnet. The router has .1 there, and the machine has .2.
const (
	subnet     = "10.77.0.0/16"
	holderHost = "10.77.1.2"
	waiterHost = "10.77.2.2"
)

func serverHost(i int) string { return fmt.Sprintf("10.77.%d.2", 10+i) }

// withPort appends a port to each host.
func withPort(hosts []string, port string) []string {
	var addrs []string
	for _, host := range hosts {
		addrs = append(addrs, host+":"+port)
	}
	return addrs
}

// execute runs a command that must succeed.
func execute(args ...string) {
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		log.Fatalf("%s: %v: %s", args, err, out)
	}
}

// machine is a network namespace with a link to the router.
type machine struct {
	pid string // the sleeping process that keeps the namespace alive until the run ends
}

func newMachine(host string) machine {
	sleeper := exec.Command("sleep", "infinity")
	sleeper.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	check(sleeper.Start())
	m := machine{pid: strconv.Itoa(sleeper.Process.Pid)}

	link, router := "link"+m.pid, strings.TrimSuffix(host, "2")+"1"
	execute("ip", "link", "add", "name", link, "up", "type", "veth", "peer", "name", "eth0", "netns", m.pid)
	execute("ip", "address", "add", router+"/24", "dev", link)
	m.execute("ip", "link", "set", "lo", "up")
	m.execute("ip", "link", "set", "eth0", "up")
	m.execute("ip", "address", "add", host+"/24", "dev", "eth0")
	m.execute("ip", "route", "add", subnet, "via", router)
	return m
}

// command returns the command line that runs args on the machine.
func (m machine) command(args ...string) []string {
	return append([]string{"nsenter", "--net", "--target", m.pid}, args...)
}

func (m machine) execute(args ...string) { execute(m.command(args...)...) }

// partition makes the router drop all packets between two groups of hosts, until heal is called.
func partition(left, right []string) (heal func()) {
	execute("nft", fmt.Sprintf(`table ip partition {
		chain forward {
			type filter hook forward priority 0
			ip saddr { %[1]s } ip daddr { %[2]s } drop
			ip saddr { %[2]s } ip daddr { %[1]s } drop
		}
	}`, strings.Join(left, ","), strings.Join(right, ",")))
	return func() { execute("nft", "delete table ip partition") }
}
