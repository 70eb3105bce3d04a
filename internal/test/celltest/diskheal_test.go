package celltest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// TestDiskHeals damages the files of one member of three, again and again, while the others go on.
// Where its Open is refused it does what the error says: the directory is removed, and the node
// joins anew. Each time it ends with all that was acknowledged.
func TestDiskHeals(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	if testing.Short() {
		t.Skip("real sockets and disks")
	}
	rounds := 3
	if *long {
		rounds = 60
	}
	shelf, peers := diskShelf(t), freePeers(t, 3)
	options := func(o *chubby.Options) {
		p := placeOptions(o.Dir)
		o.HeartbeatTimeout, o.MaxLogBytes, o.Limits = 100*time.Millisecond, p.MaxLogBytes, p.Limits
	}
	nodes := openReal(t, peers, shelf, options)
	rng := rand.New(rand.NewPCG(*placeSeed, 0))
	want := map[string]string{}
	write := func(n *chubby.Node) {
		t.Helper()
		for range 30 {
			path := fmt.Sprint("/", rng.IntN(50))
			value := strings.Repeat(fmt.Sprint(rng.Uint32()), 1+rng.IntN(200))
			mustSet(t, n, path, value)
			want[path] = value
		}
	}
	ids := []string{"n0", "n1", "n2"}
	write(nodes["n0"])
	refused := 0
	for round := range rounds {
		id := ids[rng.IntN(len(ids))]
		others := slices.DeleteFunc(slices.Clone(ids), func(s string) bool { return s == id })
		dir := filepath.Join(shelf, id)
		if err := nodes[id].Close(); err != nil {
			t.Fatal(err)
		}
		// The first two are refused for certain: what is nowhere else, and a page that everything
		// is below.
		image := takeImage(t, dir)
		d := randomDamage(rng, image)
		if round < 2 {
			d = diskDamage{file: diskFiles[round], kind: "cut off", at: 5000}
		}
		if err := d.do(dir); err != nil {
			t.Fatal(err)
		}
		write(nodes[others[0]])
		o := chubby.Options{ID: id, Dir: dir, Listen: peers[id], Peers: peers}
		options(&o)
		n, err := chubby.Open(o)
		if err != nil {
			refused++
			if err := refusal(err); err != nil {
				t.Fatalf("seed %d, round %d, %v: %v", *placeSeed, round, d, err)
			}
			if err := errors.Join(os.RemoveAll(dir), nodes[others[1]].RemoveMember(within(t, time.Minute), id)); err != nil {
				t.Fatal(err)
			}
			o.Peers, o.Join = nil, []string{peers[others[0]], peers[others[1]]}
			if n, err = chubby.Open(o); err != nil {
				t.Fatal(err)
			}
		}
		t.Cleanup(func() { n.Close() })
		nodes[id] = n
		if err := n.WaitReady(within(t, time.Minute)); err != nil {
			t.Fatalf("seed %d, round %d, %v: %v", *placeSeed, round, d, err)
		}
		if lacks, err := diskLacks(n, want); err != nil || len(lacks) > 0 {
			t.Fatalf("seed %d, round %d, %v: %v differ, %v", *placeSeed, round, d, lacks, err)
		}
		wantVoters(t, nodes[others[0]], ids...)
	}
	if refused < 2 {
		t.Errorf("%d of %d were refused", refused, rounds)
	}
	t.Logf("seed %d: %d rounds, %d directories made anew", *placeSeed, rounds, refused)
}
