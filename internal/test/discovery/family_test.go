package discovery

import (
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

func joinByName(h host, o *chubby.Options) {
	o.Listen, o.Join = net.JoinHostPort(h.ip(), "8900"), []string{"orders:8900"}
}

// New replicas that DNS lists only with IPv6 join the old ones, which it lists only with IPv4.
func TestReplicasJoinCellInOtherIPFamily(t *testing.T) {
	for _, hasDisks := range []bool{false, true} {
		t.Run(fmt.Sprint("disks=", hasDisks), func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				f.adjust = func(h host, o *chubby.Options) {
					if joinByName(h, o); hasDisks {
						o.Dir = filepath.Join(f.dir, o.ID)
					}
				}
				f.net.Name("orders", ipsOf(1, 2, 3)...)
				f.bootstrap(1, 2, 3)
				f.net.Name("orders", ipsOf(1, 2, 3, 11, 12, 13)...)
				f.start(11, 12, 13)
				f.wantJoined(11, 12, 13)
				if hasDisks { // The disks must have forgotten their bootstrap list.
					f.crash(11, 12, 13)
					f.start(11, 12, 13)
					f.wantJoined(11, 12, 13)
				}
				f.closeAll()
				if log := f.log.String(); !strings.Contains(log, "anew: a cell is already running") || strings.Contains(log, "anew: disks") {
					f.Errorf("the warning has the wrong reason:\n%s", log)
				}
			})
		})
	}
}

// Replicas bootstrap although the other IP family is blocked, or has a cell with another name.
func TestOtherIPFamilyDoesNotBlockBootstrap(t *testing.T) {
	for _, isBlocked := range []bool{false, true} {
		withFleet(t, func(f *fleet) {
			f.adjust = func(h host, o *chubby.Options) {
				if joinByName(h, o); h < firstIPv6 {
					o.Cell = "other"
				}
			}
			f.net.Name("orders", ipsOf(1, 2, 3, 11, 12, 13)...)
			if isBlocked {
				f.net.Partition(ipsOf(1, 2, 3))
			} else {
				f.bootstrap(1, 2, 3)
			}
			f.bootstrap(11, 12, 13)
		})
	}
}
