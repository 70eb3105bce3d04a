package celltest

import (
	"crypto/rand"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// A remote client takes a 50 MB backup with at most 16 MiB of extra heap, client and server
// together.
func TestLargeBackupUsesBoundedMemory(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("50 MB")
	}
	n, err := chubby.Open(chubby.Options{Listen: "127.0.0.1:0", Limits: chubby.Limits{ValueBytes: 512 << 10}, MaxLogBytes: 16 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	value := make([]byte, 512<<10)
	rand.Read(value)
	const files = 100
	for i := range files {
		value[0] = byte(i)
		if _, err := n.Set(within(t, time.Minute), fmt.Sprint("/", i), value); err != nil {
			t.Fatal(err)
		}
	}
	members, err := n.Members(within(t, time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Snapshot(within(t, time.Minute)); err != nil {
		t.Fatal(err)
	}
	c, err := chubby.Dial(within(t, time.Minute), chubby.DialOptions{Addrs: []string{members[0].Addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	w := &weighing{before: liveHeap()}
	if err := c.Backup(within(t, time.Minute), w); err != nil {
		t.Fatal(err)
	}
	if w.bytes < files*len(value) {
		t.Errorf("the backup has %d bytes", w.bytes)
	}
	if w.most > 16<<20 {
		t.Errorf("%d bytes were held during the backup", w.most)
	}
}

// liveHeap returns the heap bytes in use after a garbage collection.
func liveHeap() int {
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return int(s.HeapAlloc)
}

// weighing is a writer that samples the growth of the live heap after every 10 MiB written.
type weighing struct{ before, bytes, most int }

func (w *weighing) Write(p []byte) (int, error) {
	const every = 10 << 20
	if (w.bytes+len(p))/every != w.bytes/every {
		w.most = max(w.most, liveHeap()-w.before)
	}
	w.bytes += len(p)
	return len(p), nil
}
