package mtls

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// CheckExposure returns ErrInsecureListen if an address reaches beyond this machine although
// nothing protects the streams. addrs maps the name of an option to its address; empty addresses
// are skipped. Names other than localhost are not resolved, because their addresses may change.
func CheckExposure(addrs map[string]string, secured, insecure bool) error {
	if secured || insecure {
		return nil
	}
	var faults []error
	for _, field := range slices.Sorted(maps.Keys(addrs)) {
		if addr := addrs[field]; addr != "" && !isLoopback(addr) {
			faults = append(faults, fmt.Errorf(
				"%s %q: %w: set TLS or Secret, use a loopback address, or set Insecure if the network is trusted",
				field, addr, fault.ErrInsecureListen))
		}
	}
	return errors.Join(faults...)
}

func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	host, _, _ = strings.Cut(host, "%") // zone of an IPv6 address
	if strings.EqualFold(strings.TrimSuffix(host, "."), "localhost") {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}
