package chubbycmd

import (
	"context"
	"errors"
	"math"
	"strings"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/state"
)

// The administrators of a cell are those on the list that may change the lists of the root. They
// can undo every other change of rights, so the commands protect that one list. The cell cannot:
// members of earlier releases execute the same log.

// canonicalPath returns "/a/b" for every form of a path, such as "a/b/" and "/ls/local/a/b". It
// returns a bad path as it is, for the Client to refuse.
func (c *call) canonicalPath(path string) string {
	t, _ := c.target() // dial has reported its error
	canonical, err := rule.CleanPath(path, t.cell, rule.Limits{PathBytes: math.MaxInt, Depth: math.MaxInt})
	if err != nil {
		return path
	}
	return canonical
}

// listAt returns the name of the list whose file is at path.
func (c *call) listAt(path string) (list string, ok bool) {
	list, ok = strings.CutPrefix(c.canonicalPath(path), listsDir)
	return list, ok && list != "" && !strings.Contains(list, "/")
}

// isAdminList reports whether path is the file of the list of the administrators. The second result
// tells who the caller is.
func (c *call) isAdminList(ctx context.Context, client *chubby.Client, path string) (bool, chubby.ACLInfo, error) {
	list, ok := c.listAt(path)
	if !ok {
		return false, chubby.ACLInfo{}, nil
	}
	root, err := client.ACLInfo(ctx, "/")
	if err != nil {
		// An administrator may always ask, and a member of an older release does not tell.
		return false, root, ignore(err, chubby.ErrPermission, chubby.ErrConflict)
	}
	return root.Enforced && root.Names.ChangeACL == list, root, nil
}

// mayRestore reports whether the caller may write at path through another list than that of the
// administrators, and so can put that list back.
func mayRestore(ctx context.Context, client *chubby.Client, path string, root chubby.ACLInfo) (bool, error) {
	info, err := client.ACLInfo(ctx, path)
	if err != nil || info.Names.Write == "" || info.Names.Write == root.Names.ChangeACL {
		return false, ignore(err, chubby.ErrPermission)
	}
	writers, err := client.Get(ctx, listsDir+info.Names.Write)
	listed, _ := state.Lists(writers.Data, root.Principal)
	return listed, ignore(err, chubby.ErrPermission, chubby.ErrNotFound)
}

// checkDeleteKeepsAdmins refuses to delete the list of the administrators without a way back.
func (c *call) checkDeleteKeepsAdmins(ctx context.Context, client *chubby.Client, path string) error {
	is, root, err := c.isAdminList(ctx, client, path)
	if err != nil || !is {
		return err
	}
	if way, err := mayRestore(ctx, client, "/acl", root); err != nil || way {
		return err
	}
	return no("%s has the administrators, and without it nobody could change the lists; to turn all lists off: %s",
		path, c.again("rm", "-r", "/acl"))
}

// checkWriteKeepsAdmins refuses contents for the list of the administrators that leave none. The
// caller may hand the cell over to others who can exist: with certificates any name can, and
// without them only the members have another name than the caller.
func (c *call) checkWriteKeepsAdmins(ctx context.Context, client *chubby.Client, path string, data []byte) error {
	is, root, err := c.isAdminList(ctx, client, path)
	stays, anybody := state.Lists(data, root.Principal)
	if err != nil || !is || stays {
		return err
	}
	if way, err := mayRestore(ctx, client, path, root); err != nil || way {
		return err
	}
	if t, _ := c.target(); anybody && t.cert != "" {
		return nil
	}
	members, err := client.Members(ctx)
	if err != nil && !errors.Is(err, chubby.ErrPermission) {
		return err
	}
	for _, m := range members {
		if listed, _ := state.Lists(data, m.ID); listed {
			return nil
		}
	}
	return no("%s has the administrators, and nobody could change the lists afterwards; keep your own name on it: %s",
		path, root.Principal)
}
