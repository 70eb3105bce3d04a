package celltest

import (
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// The last hour names an election only if everybody could read its path all the time.
func TestLastHourKeepsNamesHidden(t *testing.T) {
	long := strings.Repeat("/0123456789", 20) + "/board"
	for name, c := range map[string]struct {
		dir                       string
		hiddenBefore, hiddenAfter bool // the election
		deleted                   bool
	}{
		"public, deleted":       {dir: "/board", deleted: true},
		"public, long":          {dir: long},
		"hidden, deleted":       {dir: "/board", hiddenBefore: true, deleted: true},
		"hidden, long":          {dir: long, hiddenBefore: true},
		"hidden later, deleted": {dir: "/board", hiddenAfter: true, deleted: true},
		"hidden later, long":    {dir: long, hiddenAfter: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, 1, func(t *testing.T, cell *chubbytest.Cell) {
				must := func(_ any, err error) {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
				}
				ctx, node := t.Context(), cell.Leader()
				closed := chubby.ACLNames{Read: "admins", Write: "admins"}
				must(nil, node.WaitReady(ctx))
				must(node.SetACL(ctx, "/", chubby.ACLNames{Read: "all", Write: "all", ChangeACL: "admins"}))
				must(node.Txn(ctx, chubby.Txn{Then: []chubby.Op{
					chubby.OpSet("/acl/all", []byte("*")),
					chubby.OpSet("/acl/admins", []byte("n0")),
				}}))
				must(node.Create(ctx, c.dir, nil, chubby.CreateOptions{Dir: true}))
				if c.hiddenBefore {
					must(node.SetACL(ctx, c.dir, closed))
				}
				s, err := node.NewSession(ctx, chubby.SessionOptions{Name: "payroll"})
				must(nil, err)
				must(s.Campaign(ctx, c.dir+"/layoffs", []byte("x")))
				must(nil, s.Close(ctx))
				if c.hiddenAfter {
					must(node.SetACL(ctx, c.dir+"/layoffs", closed))
					must(node.SetACL(ctx, c.dir, closed))
				}
				if c.deleted {
					must(nil, node.DeleteTree(ctx, c.dir))
				}
				o, err := node.Overview(ctx, "")
				must(nil, err)
				past := pastText(o.Past)
				if strings.Contains(past, "board/layoffs") == (c.hiddenBefore || c.hiddenAfter) {
					t.Errorf("the last hour: %q", past)
				}
			})
		})
	}
}
