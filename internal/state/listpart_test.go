package state

import (
	"fmt"
	"slices"
	"testing"

	"github.com/chubbygo/chubby/internal/state/command"
)

// Listing a directory page by page returns the same children as listing it at once, for any page
// size and for users with different permissions.
func TestPagesAddUpToFullList(t *testing.T) {
	m := NewMachine(New("c", 1))
	openSessions(t, m, 1)
	seq := uint64(0)
	create := func(path string, data string, acl command.ACL) {
		t.Helper()
		seq++
		r := apply(t, m, &command.Command{Kind: command.KindCreate, Session: 1, Seq: seq, Path: path, Data: []byte(data), ACL: acl})
		if r.Code != command.OK {
			t.Fatalf("%s: %s", path, describe(&r))
		}
	}
	for i := range 30 {
		acl := command.ACL{}
		if i%7 > 3 {
			acl.Read = []string{"few", "none"}[i%2]
		}
		create(fmt.Sprintf("/d/%s%d", []string{"x", "é", "-"}[i%3], i), "x", acl)
	}
	// If keys were sorted by full path, this grandchild would lie among the children of /d.
	create("/d/x0-/deep", "x", command.ACL{})
	create("/d2/x", "x", command.ACL{})
	create("/acl/few", "bob", command.ACL{})
	s, _ := m.Publish()
	for _, dir := range []string{"/", "/d", "/d2", "/acl", "/d/x0", "/none"} {
		for _, principal := range []string{"alice", "bob"} {
			want, code := s.ListFor(principal, dir)
			for most := 1; most <= len(want)+1; most++ {
				var got []command.Entry
				after := ""
				for more := true; more; {
					var part []command.Entry
					var c command.Code
					if part, more, c = s.ListPart(principal, dir, after, most, 0); c != code {
						t.Fatalf("%s after %q: code %v, want %v", dir, after, c, code)
					}
					if len(part) > most || more && len(part) < most {
						t.Fatalf("%s after %q: %d entries of at most %d, more: %v", dir, after, len(part), most, more)
					}
					if got = append(got, part...); more {
						after = part[len(part)-1].Path
					}
				}
				if !slices.EqualFunc(got, want, func(a, b command.Entry) bool { return a.Path == b.Path && a.Stat == b.Stat && a.Data == nil }) {
					t.Fatalf("%s for %q in parts of %d: %+v, want %+v", dir, principal, most, got, want)
				}
			}
		}
	}
	// A page that includes values ends before it exceeds its byte limit, but always has at least
	// one child.
	for _, room := range []int{1, 30, 1000} {
		for _, principal := range []string{"alice", "bob"} {
			want, _ := s.ListFor(principal, "/d")
			after, more := "", true
			for more {
				var part []command.Entry
				part, more, _ = s.ListPart(principal, "/d", after, 20, room)
				size := 0
				for i, e := range part {
					data := ""
					if readable := want[0].Stat.Instance != 0; readable && !e.Stat.Dir {
						data = "x"
					}
					if e.Path != want[0].Path || e.Stat != want[0].Stat || string(e.Data) != data {
						t.Fatalf("%s for %q: %+v, want %+v with %q", e.Path, principal, e, want[0], data)
					}
					if size += len(e.Path) + len(e.Data); size > room && i > 0 {
						t.Fatalf("%d bytes in a part for %d", size, room)
					}
					want, after = want[1:], e.Path
				}
			}
			if len(want) > 0 {
				t.Fatalf("%d children are missing for %q in parts of %d bytes", len(want), principal, room)
			}
		}
	}
	// A listing can resume after a child that does not exist.
	if part, _, _ := s.ListPart("bob", "/d", "/d/x", 1, 0); len(part) != 1 || part[0].Path != "/d/x0" {
		t.Errorf("after /d/x, which is not there: %+v", part)
	}
}
