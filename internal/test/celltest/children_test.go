package celltest

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Listing thousands of keys returns each key once and in order, even while other keys are being
// created and deleted.
func TestChildrenListsInOrderDuringChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 3)
		const children = 2500 // enough for the listing to need three responses
		name := func(i int) string { return fmt.Sprintf("/d/%04d", i) }
		for i := 0; i < children; i += 125 {
			var ops []chubby.Op
			for j := range 125 {
				ops = append(ops, chubby.OpSet(name(i+j), []byte("x")))
			}
			if _, err := cell.Node(0).Txn(t.Context(), chubby.Txn{Then: ops}); err != nil {
				t.Fatal(err)
			}
		}
		paths := func(c *chubby.Client, dir string, o chubby.ListOptions, each func(i int)) (list []string, err error) {
			for e, err := range c.Children(t.Context(), dir, o) {
				if err != nil {
					return list, err
				}
				if e.Stat.Size != 1 || e.Data != nil {
					t.Errorf("%+v", e)
				}
				if list = append(list, e.Path); each != nil {
					each(len(list))
				}
			}
			return list, nil
		}
		want := make([]string, children)
		for i := range want {
			want[i] = name(i)
		}
		for who, c := range map[string]*chubby.Client{
			"leader": cell.Leader().Client, "member": cell.Node((cell.Index(cell.Leader()) + 1) % 3).Client, "dialled": cell.Dial(),
		} {
			if got, err := paths(c, "/d", chubby.ListOptions{}, nil); err != nil || !slices.Equal(got, want) {
				t.Errorf("%s: %d children, %v", who, len(got), err)
			}
			if got, err := paths(c, "d", chubby.ListOptions{After: name(1200) + "x"}, nil); err != nil || !slices.Equal(got, want[1201:]) {
				t.Errorf("%s, from a child that is not there: %d children, %v", who, len(got), err)
			}
			// A key that exists throughout the listing appears exactly once, despite other changes.
			got, err := paths(c, "/d", chubby.ListOptions{}, func(i int) {
				if i%500 != 0 {
					return
				}
				first, last := fmt.Sprintf("/d/%04d-", i-1), "/d/x"
				if _, err := c.Set(t.Context(), first, []byte("x")); err != nil {
					t.Error(err)
				}
				if err := c.Delete(t.Context(), first); err != nil {
					t.Error(err)
				}
				if _, err := c.Set(t.Context(), last, []byte("x")); err != nil {
					t.Error(err)
				}
			})
			if err != nil || !slices.Equal(got, append(slices.Clone(want), "/d/x")) {
				t.Errorf("%s, beside changes: %d children, %v", who, len(got), err)
			}
			if err := c.Delete(t.Context(), "/d/x"); err != nil {
				t.Error(err)
			}
			for _, bad := range []struct {
				dir  string
				o    chubby.ListOptions
				want error
			}{
				{"/none", chubby.ListOptions{}, chubby.ErrNotFound},
				{"/d/0000", chubby.ListOptions{}, chubby.ErrNotDir},
				{"/d", chubby.ListOptions{After: "/e/1"}, chubby.ErrBadOptions},
				{"/d", chubby.ListOptions{After: "/"}, chubby.ErrBadOptions},
				{"/d//", chubby.ListOptions{}, chubby.ErrBadPath},
			} {
				if got, err := paths(c, bad.dir, bad.o, nil); len(got) > 0 || !errors.Is(err, bad.want) {
					t.Errorf("%s, %s after %q: %d children, %v, want %v", who, bad.dir, bad.o.After, len(got), err, bad.want)
				}
			}
		}
	})
}
