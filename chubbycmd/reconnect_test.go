package chubbycmd

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// An operator who follows "Reconnect replicas without disks" in docs/join-runbook.md ends with one cell
// that has the keys of both cells.
func TestRiskOfTwoCellsEndsWithAllKeys(t *testing.T) {
	runFleetCase(t, "the dead entries are a newer cell", false, func(f *fleet) {
		f.begin(3, asReplica)
		f.net.Partition([]string{"n4", "n5", "n6"})
		f.await(f.add(3, asReplica, listedIn("orders.svc", "new.svc"), joining("new.svc:1"))...)
		time.Sleep(riskWait)
		f.wantRisk("Join", "no replica responds")
		f.wantRisk("Join", cure.Reconnect)
		f.reconnect(f.pods[:3], f.pods[3:], "new.svc")
	})
	runFleetCase(t, "DNS drops replicas that are cut off", true, func(f *fleet) {
		f.begin(3, asReplica)
		f.net.Partition([]string{"n3", "n4", "n5"})
		f.unlist("orders.svc", "n1")
		f.unlist("orders.svc", "n2")
		f.await(f.add(2, asReplica)...)
		f.reconnect(f.pods[:2], f.pods[2:], "orders.svc")
	})
}

// reconnect writes to two cells, and takes steps 2, 3 and 6 of the procedure. name is the DNS name that
// lacks the older cell.
func (f *fleet) reconnect(older, newer []*pod, name string) {
	for side, p := range map[string]*pod{"older": older[0], "newer": newer[1]} {
		for _, path := range []string{"/" + side, "/both"} {
			_, err := p.node().Set(f.within(time.Minute), path, []byte(side))
			f.must(err)
		}
	}
	code, backup, errs := f.runAgainst(older, "", "backup", "-")
	if code != exitDone {
		f.t.Fatalf("backup exits with %d: %s", code, errs)
	}

	f.net.Heal()
	for _, p := range older {
		f.list(name, p.host)
	}
	time.Sleep(2 * time.Minute) // as step 4 says
	f.await(older...)
	if _, err := older[0].node().Get(f.within(time.Minute), "/older"); !errors.Is(err, chubby.ErrNotFound) {
		f.t.Fatalf("after the repair: got %v, want the older cell to have dropped its keys", err)
	}

	if code, out, errs := f.runAgainst(older, backup, "import", "-"); code != exitNo || !strings.Contains(out+errs, "/both") {
		f.t.Errorf("import exits with %d, want %d and the key that differs:\n%s%s", code, exitNo, out, errs)
	}
	for path, want := range map[string]string{"/older": "older", "/newer": "newer", "/both": "newer"} {
		if _, got, errs := f.runAgainst(older, "", "get", path); strings.TrimSpace(got) != want {
			f.t.Errorf("%s is %q, want %q: %s", path, got, want, errs)
		}
	}
	if harm := f.harm(); harm != "" {
		f.t.Errorf("after the import: %s", harm)
	}
}
