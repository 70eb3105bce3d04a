package discovery

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// The cell and a remote client follow a rolling update that replaces every address.
func TestAddrFileFollowsRollingUpdate(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.list(1, 2, 3)
		f.bootstrap(1, 2, 3)
		c, err := chubby.Dial(f.soon(), chubby.DialOptions{Addrs: f.options(0).Join, Network: f.options(0).Network})
		f.must(err)
		defer c.Close()
		for h := host(4); h <= 6; h++ {
			f.start(h) // Its file does not exist yet.
			f.list(h-3, h-2, h-1, h)
			f.wantJoined(h)
			f.must(f.nodes[h-3].Close())
			f.list(h-2, h-1, h)
		}
		_, err = c.Get(f.soon(), "/first")
		f.must(err)
	})
}

// New replicas whose file may hide a running cell wait, and say why.
func TestIncompleteAddrFileMakesNoSecondCell(t *testing.T) {
	for cause, end := range map[string]string{"last line": "", "line 4": "10.0.0.1\n# EOF", "no such host": "gone:1\n# EOF"} {
		if !slow.Enabled() && cause != "last line" {
			continue
		}
		t.Run(cause, func(t *testing.T) {
			withFleet(t, func(f *fleet) {
				f.net.Name("gone")
				f.list(1, 2, 3)
				f.bootstrap(1, 2, 3)
				f.write(linesOf(4, 5, 6)+end, 4, 5, 6)
				f.start(4, 5, 6)
				time.Sleep(20 * time.Second) // A bootstrap would take 6 s.
				if s := f.nodes[4].Status(); s.CellID != "" || !strings.Contains(s.Waits, cause) {
					f.Fatalf("the replica is in cell %q, and waits for %q", s.CellID, s.Waits)
				}
				f.list(1, 2, 3, 4, 5, 6)
				f.wantJoined(4, 5, 6)
			})
		})
	}
}

// Replicas that restart with outdated files accept the calls of newer replicas, whose files have other paths.
func TestOutdatedAddrFileMakesNoSecondCell(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withFleet(t, func(f *fleet) {
		f.list(1, 2, 3)
		f.bootstrap(1, 2, 3)
		f.write(linesOf(1, 2, 3, 4, 5, 6, 7)+"# EOF", 4, 5, 6, 7)
		f.start(4, 5, 6, 7)
		f.wantJoined(4, 5, 6, 7)
		time.Sleep(15 * time.Second) // The new replicas finish their trial.
		f.crash(1, 2, 3)
		f.start(1, 2, 3)
		f.wantJoined(1, 2, 3)
	})
}

// A replica reports a voter that its file has lacked for minutes.
func TestOutdatedAddrFileIsRisk(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withFleet(t, func(f *fleet) {
		f.list(1, 2, 3)
		f.bootstrap(1, 2, 3)
		f.list(1, 2)
		time.Sleep(4 * time.Minute)
		r := f.nodes[1].Status().Risks
		if len(r) != 1 || !strings.Contains(r[0].Cause, "n3") || !strings.Contains(r[0].Fix, "address file") {
			f.Errorf("got the risks %v", r)
		}
	})
}

// Members with disks find each other after all have moved to other addresses.
func TestAddrFileFindsMovedDisks(t *testing.T) {
	withFleet(t, func(f *fleet) {
		f.adjust = func(h host, o *chubby.Options) {
			o.ID = fmt.Sprint("disk", h%3)
			o.Dir = filepath.Join(f.dir, o.ID)
		}
		f.list(1, 2, 3)
		f.bootstrap(1, 2, 3)
		f.crash(1, 2, 3)
		f.list(4, 5, 6)
		f.start(4, 5, 6)
		f.wantJoined(4, 5, 6)
	})
}

// A file is refused as the address of a member, and on a node that is alone in Peers.
func TestMisplacedAddrFileIsRefused(t *testing.T) {
	withFleet(t, func(f *fleet) {
		const file = "file:/run/orders.peers"
		wantRefusal := func(name string, err error) {
			if !errors.Is(err, chubby.ErrBadOptions) || !strings.Contains(err.Error(), "address file") {
				f.Errorf("%s: %v", name, err)
			}
		}
		for name, change := range map[string]func(*chubby.Options){
			"Advertise": func(o *chubby.Options) { o.Advertise = file },
			"Peers":     func(o *chubby.Options) { o.Expect, o.Peers = 0, map[string]string{o.ID: o.Listen, "n2": file} },
			"seed":      func(o *chubby.Options) { o.Expect, o.Peers = 0, map[string]string{o.ID: o.Listen} },
		} {
			o := f.options(1)
			change(&o)
			n, err := chubby.Open(o)
			if wantRefusal(name, err); err == nil {
				n.Close()
			}
		}
		f.list(1, 2, 3)
		f.bootstrap(1, 2, 3)
		wantRefusal("AddNonvoter", f.nodes[1].AddNonvoter(f.soon(), "n4", file))
	})
}
