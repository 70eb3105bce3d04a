package poornet

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/poorlink"
)

const (
	clientHost   = "client"
	lanRoundTrip = 2 * time.Millisecond
)

// poorCell is a cell whose members n0, n1 and so on use poorlink. So the network faults of
// chubbytest.Cell have no effect on it.
type poorCell struct {
	*chubbytest.Cell
	net *poorlink.Net
}

// startCell starts a cell on net, and does not wait for it.
func startCell(t *testing.T, net *poorlink.Net, members int, options ...func(*chubby.Options)) poorCell {
	t.Helper()
	options = append(options, func(o *chubby.Options) { o.Network = net.Host(o.ID) })
	cell := poorCell{chubbytest.NewCell(t, members, options...), net}
	t.Cleanup(func() { cell.setMemberLinks(poorlink.Link{}) })
	return cell
}

// newCell returns a settled cell in a LAN whose links are still perfect.
func newCell(t *testing.T, members int, options ...func(*chubby.Options)) poorCell {
	t.Helper()
	cell := startCell(t, poorlink.New(1, lanRoundTrip), members, options...)
	settle(t, cell.Cell)
	return cell
}

// newPlainCell returns a settled cell on the network of chubbytest.
func newPlainCell(t *testing.T, members int, options ...func(*chubby.Options)) *chubbytest.Cell {
	t.Helper()
	cell := chubbytest.NewCell(t, members, options...)
	cell.Delay(lanRoundTrip/4, lanRoundTrip/2)
	settle(t, cell)
	return cell
}

// settle makes n0 the Raft leader, and gives each member a session.
func settle(t *testing.T, cell *chubbytest.Cell) {
	t.Helper()
	for _, n := range cell.Nodes() {
		writeValues(t, n.Client, 1, 0)
	}
	must(t, cell.Leader().TransferLeadership(t.Context(), "n0"))
	time.Sleep(time.Second)
}

func (c poorCell) setMemberLinks(link poorlink.Link) {
	for _, n := range c.Nodes() {
		c.net.SetLink(n.Status().ID, link)
	}
}

// dial returns a remote client that knows the given addresses, or all addresses if none are given.
func (c poorCell) dial(addrs ...string) *chubby.Client {
	return c.DialWith(func(o *chubby.DialOptions) {
		o.Network = c.net.Host(clientHost)
		if len(addrs) > 0 {
			o.Addrs = addrs
		}
	})
}

func withHeartbeat(timeout time.Duration) func(*chubby.Options) {
	return func(o *chubby.Options) { o.HeartbeatTimeout = timeout }
}

// runCase runs a subtest in virtual time.
func runCase(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// within returns a context that ends after limit.
func within(t *testing.T, limit time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantCertainFailure checks that a write fails without ErrUncertain.
func wantCertainFailure(t *testing.T, n *chubby.Node) {
	t.Helper()
	if _, err := n.Set(within(t, 500*time.Millisecond), "/key", nil); err == nil || errors.Is(err, chubby.ErrUncertain) {
		t.Errorf("got %v, want a certain failure", err)
	}
}
