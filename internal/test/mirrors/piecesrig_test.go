package mirrors

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/test/memmirror"
)

const (
	tinyPiece = 4 << 10
	tinyKey   = 400
)

func withTinyPieces(o *chubby.Options) { o.Hooks.PieceBytes = tinyPiece }

func isPiece(name string) bool { return strings.HasPrefix(name, "part") }

// usage is what a store has been asked to do.
type usage struct{ reads, writes, readBytes, sentBytes, largest, pieceCalls int }

// meter is a link that counts its calls, and can refuse pieces or limit its speed.
type meter struct {
	*memmirror.Link

	mu             sync.Mutex
	used           usage
	refusesPieces  bool
	bytesPerSecond int // of reads; 0 for no limit
}

func newMeter() *meter { return &meter{Link: newLink()} }

func (m *meter) edit(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

// take returns the usage since its last call.
func (m *meter) take() (u usage) {
	m.edit(func() { u, m.used = m.used, usage{} })
	return u
}

func (m *meter) admit(name string) (err error) {
	m.edit(func() {
		if isPiece(name) {
			if m.used.pieceCalls++; m.refusesPieces {
				err = errors.New("forbidden")
			}
		}
	})
	return err
}

func (m *meter) Load(ctx context.Context, name string) ([]byte, string, error) {
	if err := m.admit(name); err != nil {
		return nil, "", err
	}
	value, version, err := m.Link.Load(ctx, name)
	var transfer time.Duration
	m.edit(func() {
		if m.used.reads, m.used.readBytes = m.used.reads+1, m.used.readBytes+len(value); m.bytesPerSecond > 0 {
			transfer = time.Duration(len(value)) * time.Second / time.Duration(m.bytesPerSecond)
		}
	})
	if transfer > 0 && !life.Sleep(ctx, transfer) {
		return nil, "", ctx.Err()
	}
	return value, version, err
}

func (m *meter) Swap(ctx context.Context, name, version string, value []byte) error {
	if err := m.admit(name); err != nil {
		return err
	}
	m.edit(func() {
		m.used.writes, m.used.sentBytes, m.used.largest = m.used.writes+1, m.used.sentBytes+len(value), max(m.used.largest, len(value))
	})
	return m.Link.Swap(ctx, name, version, value)
}

// tenants is a cell with numbered keys, which knows what each key must have.
type tenants struct {
	group
	link     *meter
	size     int
	keyBytes int
	values   map[string][]byte
}

func startTenants(t *testing.T, size, keyBytes int, link *meter, opts ...func(*chubby.Options)) *tenants {
	return &tenants{startReplicas(t, size, append(opts, using(link))...), link, size, keyBytes, map[string][]byte{}}
}

// startTiny returns a cell whose 40 keys are saved in tiny pieces.
func startTiny(t *testing.T, size int, opts ...func(*chubby.Options)) *tenants {
	c := startTenants(t, size, tinyKey, newMeter(), append([]func(*chubby.Options){withTinyPieces}, opts...)...)
	c.fill(0, 40)
	time.Sleep(10 * time.Second)
	return c
}

// write gives these keys new values that cannot be compressed, in one transaction.
func (c *tenants) write(keys ...int) {
	c.t.Helper()
	var ops []chubby.Op
	for _, key := range keys {
		path := fmt.Sprint("/tenant/", key)
		c.values[path] = noise(c.keyBytes)
		ops = append(ops, chubby.OpSet(path, c.values[path]))
	}
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	if _, err := c.Leader().Txn(ctx, chubby.Txn{Then: ops}); err != nil {
		c.t.Fatal(err)
	}
}

// fill writes the keys from first to below end.
func (c *tenants) fill(first, end int) {
	c.t.Helper()
	for first < end {
		var keys []int
		for ; first < end && len(keys) < min(100, 1+(200<<10)/c.keyBytes); first++ {
			keys = append(keys, first)
		}
		c.write(keys...)
	}
}

func (c *tenants) lag() time.Duration { return c.Leader().Status().Mirror.Lag }

// wantAllAfter ends all replicas in one way, restarts them, and demands all keys.
func (c *tenants) wantAllAfter(end func(int)) {
	c.t.Helper()
	each(c.size, end)
	c.link.OnSwap(nil)
	c.link.Slow.Store(0)
	each(c.size, c.Restart)
	c.wantAll()
}

func (c *tenants) wantAll() {
	c.t.Helper()
	ctx := c.within(3 * time.Minute)
	for path, want := range c.values {
		if e, err := c.Node(0).Get(ctx, path); err != nil || !bytes.Equal(e.Data, want) {
			c.t.Fatalf("%s is lost or old: %v; %s", path, err, c.Node(0).Status().Mirror.Waits)
		}
	}
}

// checkLoads returns why no cell could start from these values, after an operator has deleted some.
func checkLoads(values memmirror.Values, deleted ...string) error {
	var s memmirror.Store
	s.Restore(values)
	s.Edit(func(v memmirror.Values) {
		for _, name := range deleted {
			delete(v, name)
		}
	})
	return chubby.BackupMirror(context.Background(), &s, io.Discard)
}

func withValue(values memmirror.Values, name, value string) memmirror.Values {
	values = maps.Clone(values)
	values[name] = value
	return values
}
