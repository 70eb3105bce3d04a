package join

import (
	"net"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/transport"
)

// Debian and Ubuntu resolve a machine's own host name to 127.0.1.1. So a name that is right for all
// other machines can make a node advertise a loopback address, or listen only on loopback.

// ipOf returns the IP address in a "host:port", or nil if the host is a name.
func ipOf(addr string) net.IP {
	host, _, _ := net.SplitHostPort(addr)
	return net.ParseIP(host)
}

func isLoopback(addr string) bool { return ipOf(addr).IsLoopback() }

// crossesMachines reports whether a connection leads to another machine. A connection within one
// machine uses loopback, or has the same IP address at both ends.
func crossesMachines(conn transport.PeerInfo) bool {
	local := ipOf(conn.Local)
	return local != nil && !local.IsLoopback() && !local.Equal(ipOf(conn.Addr))
}

// isOnOtherMachine reports whether addr has an IP address that is known not to be this machine's.
func isOnOtherMachine(addr string) bool {
	ip := ipOf(addr)
	if !ip.IsGlobalUnicast() {
		return false
	}
	own, err := net.InterfaceAddrs()
	return err == nil && !slices.ContainsFunc(own, func(a net.Addr) bool {
		subnet, ok := a.(*net.IPNet)
		return ok && subnet.IP.Equal(ip)
	})
}

// isBehindProxy reports whether the options ask for loopback explicitly, and tell the other nodes
// to dial another address.
func (c *Config) isBehindProxy() bool {
	explicit := isLoopback(c.Listen) || strings.HasPrefix(c.Listen, "localhost:")
	return explicit && c.Advertise != "" && c.Advertise != c.Listen
}

// warnOfLoopbackListener warns once if Peers or Join leads to another machine, from which nobody
// can reach a node that listens on loopback. It keeps checking while the node is in no cell,
// because DNS may not list the other nodes yet.
func (r *Joiner) warnOfLoopbackListener() {
	life := r.config.Life
	for {
		addrs := r.resolveConfiguredAddrs()
		if i := slices.IndexFunc(addrs, isOnOtherMachine); i >= 0 {
			r.config.Logger.Warn("this node listens on loopback, but its peers are on other machines",
				"listen", r.config.Listen, "bound", r.boundAddr, "peer", addrs[i],
				"cure", "leave out the host in Listen, so that the node listens on all interfaces, "+
					"or map the host name to the machine's real address in /etc/hosts")
			return
		}
		if life.Pause(life.Life(), IntervalMax) != nil || r.cell.isRunning() {
			return
		}
	}
}
