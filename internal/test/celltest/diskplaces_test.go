package celltest

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

var (
	places    = flag.Int("places", 0, "damages that TestDiskPlaces does to a node's files; 0 = 60, or 2,000 with -long")
	placeSeed = flag.Uint64("placeseed", 1, "where TestDiskPlaces does them")
)

// diskFiles are the files of a data directory.
var diskFiles = []string{"log.db", "snap.db", "journal", "journal.newest"}

// diskImage is a data directory at some moment, without the zeros at the ends of its files.
type diskImage struct {
	used map[string][]byte
	size map[string]int64
}

func takeImage(t testing.TB, dir string) diskImage {
	t.Helper()
	m := diskImage{map[string][]byte{}, map[string]int64{}}
	for _, name := range diskFiles {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		m.size[name] = int64(len(b))
		m.used[name] = bytes.Clone(b[:min(len(b), (len(bytes.TrimRight(b, "\x00"))+4095)/4096*4096)])
	}
	return m
}

// quietImage takes the image of a running node's directory. Two that are equal were taken while
// nothing moved.
func quietImage(t testing.TB, dir string) diskImage {
	t.Helper()
	for last := takeImage(t, dir); ; {
		next := takeImage(t, dir)
		if maps.EqualFunc(last.used, next.used, bytes.Equal) {
			return next
		}
		last = next
	}
}

// put writes the image into a new directory.
func (m diskImage) put(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, name := range diskFiles {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, m.used[name], 0o600), os.Truncate(path, m.size[name])); err != nil {
			return err
		}
	}
	return nil
}

// diskDamage is one damage to one file.
type diskDamage struct {
	file, kind string
	at         int64
	bit        int
}

func (d diskDamage) String() string {
	return fmt.Sprintf("%s: %s at %d, bit %d", d.file, d.kind, d.at, d.bit)
}

// randomDamage chooses a place in what is used of a file. Half of the flipped bits are in the first
// 256 bytes of a page, where bolt and the journal keep what they need to find anything.
func randomDamage(rng *rand.Rand, m diskImage) diskDamage {
	d := diskDamage{file: diskFiles[rng.IntN(3)], bit: rng.IntN(8)}
	if rng.IntN(20) == 0 {
		d.file = "journal.newest" // which is small
	}
	d.at = rng.Int64N(int64(len(m.used[d.file])))
	switch k := rng.IntN(8); {
	case k < 3:
		d.kind = "bit flipped"
	case k < 5:
		d.kind, d.at = "bit flipped", d.at/4096*4096+rng.Int64N(min(256, int64(len(m.used[d.file]))))
	case k < 7:
		d.kind, d.at = "page zeroed", d.at/4096*4096
	default:
		d.kind = "cut off"
	}
	return d
}

func (d diskDamage) do(dir string) error {
	path := filepath.Join(dir, d.file)
	if d.kind == "cut off" {
		return os.Truncate(path, d.at)
	}
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	b := make([]byte, 4096)
	if d.kind == "bit flipped" {
		b = b[:1]
		_, err = f.ReadAt(b, d.at)
		b[0] ^= 1 << d.bit
	}
	if err == nil {
		_, err = f.WriteAt(b, d.at)
	}
	return errors.Join(err, f.Close())
}

func placeOptions(dir string) chubby.Options {
	return chubby.Options{Dir: dir, HeartbeatTimeout: 20 * time.Millisecond, MaxLogBytes: 64 << 10, Limits: chubby.Limits{MinFreeDisk: -1}}
}

// diskHistory fills a directory with snapshots, a log that was compacted, and entries that are in
// the journal only. It gives what a closed and what a killed node leave, and what was acknowledged.
// The newest write is that of /last.
func diskHistory(t *testing.T, dir string) (images map[string]diskImage, want map[string]map[string]string) {
	t.Helper()
	images, want = map[string]diskImage{}, map[string]map[string]string{}
	now := map[string]string{} // "" is not there
	rng := rand.New(rand.NewPCG(1, 1))
	for _, end := range []string{"closed", "killed"} {
		n, err := chubby.Open(placeOptions(dir))
		if err != nil {
			t.Fatal(err)
		}
		set := func(path string, size int) {
			t.Helper()
			value := strings.Repeat(fmt.Sprintf("%s %d;", path, rng.Uint32()), 1+size/16)
			if _, err := n.Set(within(t, time.Minute), path, []byte(value)); err != nil {
				t.Fatal(err)
			}
			now[path] = value
		}
		for i := range 120 {
			path := fmt.Sprintf("/%c/%d", 'a'+i%5, rng.IntN(40))
			if now[path] == "" || rng.IntN(4) > 0 {
				set(path, rng.IntN(2000))
				continue
			}
			if err := n.Delete(within(t, time.Minute), path); err != nil {
				t.Fatal(err)
			}
			now[path] = ""
		}
		if end == "closed" {
			if err := n.Close(); err != nil {
				t.Fatal(err)
			}
			images[end], want[end] = takeImage(t, dir), maps.Clone(now)
			continue
		}
		// A compaction that is still running can copy the newest write out of the journal, and damage to
		// the journal then loses nothing. So repeat the write until only the journal has it.
		for copied := true; copied; {
			set("/last", 10)
			images[end], want[end] = quietImage(t, dir), maps.Clone(now)
			files, value := images[end].used, []byte(now["/last"])
			copied = bytes.Contains(files["log.db"], value) || bytes.Contains(files["snap.db"], value)
		}
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
	return images, want
}

// diskLacks compares what a node has, which is ready, with what was acknowledged. It gives the
// paths that differ.
func diskLacks(n *chubby.Node, want map[string]string) (lacks []string, err error) {
	for path, value := range want {
		e, err := n.FastGet(context.Background(), path)
		if err != nil && !errors.Is(err, chubby.ErrNotFound) {
			return nil, err
		}
		if string(e.Data) != value || err != nil && value != "" {
			lacks = append(lacks, path)
		}
	}
	return lacks, n.Check(context.Background())
}

// damageText is what every refusal must say: the file, the place, and the cure.
var damageText = regexp.MustCompile(`corrupt: (log\.db|snap\.db|journal): .*\S.*; if the other members have a quorum and your keys, stop the node, move its directory aside .*; otherwise keep the directory`)

// refusal judges the error of an Open of a damaged directory.
func refusal(err error) error {
	if !errors.Is(err, chubby.ErrCorrupt) || !damageText.MatchString(err.Error()) {
		return fmt.Errorf("refused with %w", err)
	}
	return nil
}

// TestOpenDamagedSnapshot damages what is looked at last when a directory is opened, when the store
// is there already. That must not stop a node which is not.
func TestOpenDamagedSnapshot(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	images, _ := diskHistory(t, t.TempDir())
	image, dir := images["closed"], t.TempDir()
	if err := image.put(dir); err != nil {
		t.Fatal(err)
	}
	// Each snapshot is damaged, because free pages still hold the ones that were removed, and may
	// stand anywhere.
	snaps := image.used["snap.db"]
	magic := []byte("chubbyST")
	if !bytes.Contains(snaps, magic) {
		t.Fatal("there is no snapshot")
	}
	for at := bytes.Index(snaps, magic); at >= 0; at = bytes.Index(snaps, magic) {
		snaps[at] ^= 1
		if err := (diskDamage{file: "snap.db", kind: "bit flipped", at: int64(at)}).do(dir); err != nil {
			t.Fatal(err)
		}
	}
	n, err := chubby.Open(placeOptions(dir))
	if err == nil {
		n.Close()
	}
	if err == nil || refusal(err) != nil {
		t.Errorf("Open: %v", err)
	}
}

// TestRecoverDamagedEnd damages what a killed node had acknowledged last. Nobody forgets that
// without a word; but whoever has only this node left may go on without it.
func TestRecoverDamagedEnd(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	skipIfShort(t)
	t.Parallel()
	images, want := diskHistory(t, t.TempDir())
	image, dir := images["killed"], t.TempDir()
	at := bytes.LastIndex(image.used["journal"], []byte("/last"))
	if err := errors.Join(image.put(dir), diskDamage{file: "journal", kind: "bit flipped", at: int64(at)}.do(dir)); err != nil {
		t.Fatal(err)
	}
	if n, err := chubby.Open(placeOptions(dir)); err == nil {
		n.Close()
		t.Fatal("the node opens without its newest entry")
	} else if refusal(err) != nil || !strings.Contains(err.Error(), "Recover") {
		t.Errorf("Open: %v, want ErrCorrupt that names Recover", err)
	}
	if err := chubby.Recover(dir); err != nil {
		t.Fatal(err)
	}
	n, err := chubby.Open(placeOptions(dir))
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if err := n.WaitReady(within(t, time.Minute)); err != nil {
		t.Fatal(err)
	}
	if lacks, err := diskLacks(n, want["killed"]); err != nil || !slices.Equal(lacks, []string{"/last"}) {
		t.Errorf("%q are missing, %v; want /last", lacks, err)
	}
}

// recoverPlace recovers a node that was refused, and says how much of what was acknowledged is
// there.
func recoverPlace(t *testing.T, dir string, want map[string]string) (outcome string, err error) {
	if err := chubby.Recover(dir); errors.Is(err, chubby.ErrCorrupt) {
		return "lost", nil
	} else if err != nil {
		return "", err
	}
	node, err := chubby.Open(placeOptions(dir))
	if err != nil {
		return "", fmt.Errorf("after Recover: %w", err)
	}
	defer node.Close()
	ctx := within(t, time.Minute)
	if err := node.WaitReady(ctx); err != nil {
		return "", fmt.Errorf("after Recover: %w", err)
	}
	lacks, err := diskLacks(node, want)
	if err == nil {
		_, err = node.Set(ctx, "/after", nil)
	}
	if len(lacks) > 0 {
		return "recovered in part", err
	}
	return "recovered", err
}

// TestDiskPlaces flips bits, zeroes pages and cuts off ends in the files of a closed and of a
// killed node, and opens it. Either that is refused, with the file, the place and the cure, or
// everything is there that was acknowledged. What was refused and can be recovered is a cell that
// works.
func TestDiskPlaces(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	if testing.Short() {
		t.Skip("many directories")
	}
	n := *places
	if n == 0 && *long {
		n = 2000
	} else if n == 0 {
		n = 60
	}
	shelf := diskShelf(t)
	images, want := diskHistory(t, filepath.Join(shelf, "first"))
	var mu sync.Mutex
	counts := map[string]int{}
	try := func(i int) (outcome string, err error) {
		rng := rand.New(rand.NewPCG(*placeSeed, uint64(i)))
		end := []string{"closed", "killed"}[i%2]
		d := randomDamage(rng, images[end])
		if i%50 == 49 { // what chance seldom meets
			d = diskDamage{file: "journal", kind: "bit flipped", at: int64(bytes.LastIndex(images[end].used["journal"], []byte("/last")))}
		}
		defer func() {
			if err != nil {
				err = fmt.Errorf("seed %d, place %d, %s node, %v: %w", *placeSeed, i, end, d, err)
			}
		}()
		dir := filepath.Join(shelf, fmt.Sprint(i))
		defer os.RemoveAll(dir)
		if err := errors.Join(images[end].put(dir), d.do(dir)); err != nil {
			return "", err
		}
		node, err := chubby.Open(placeOptions(dir))
		if err != nil {
			if err := refusal(err); err != nil {
				return "", err
			}
			return recoverPlace(t, dir, want[end])
		}
		defer node.Close()
		if err := node.WaitReady(within(t, time.Minute)); err != nil {
			return "", err
		}
		lacks, err := diskLacks(node, want[end])
		if err != nil || len(lacks) == 0 {
			return "harmless", err
		}
		return "", fmt.Errorf("%d of %d entries are not what was acknowledged, %s among them", len(lacks), len(want[end]), lacks[0])
	}
	var workers sync.WaitGroup
	next := make(chan int)
	for range 4 * runtime.GOMAXPROCS(0) { // they wait for elections
		workers.Go(func() {
			for i := range next {
				outcome, err := try(i)
				if err != nil {
					t.Error(err)
				}
				mu.Lock()
				counts[outcome]++
				mu.Unlock()
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	workers.Wait()
	t.Logf("seed %d, %d places: %v", *placeSeed, n, counts)
	if n-counts["harmless"] < n/10 || counts["harmless"] == 0 || counts["recovered"]+counts["recovered in part"] == 0 {
		t.Errorf("the damages hit nothing, or everything: %v", counts)
	}
}

// diskShelf is where a test makes directories: in memory, if there is such a place.
func diskShelf(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "chubby")
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return t.TempDir()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
