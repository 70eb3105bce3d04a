package chubby

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
	"github.com/chubbygo/chubby/internal/state/command"
)

// HandleOptions say what a handle is used for, and which entry is made if there is none.
type HandleOptions struct {
	Write     bool // to write, delete and lock the entry, and to make children
	ChangeACL bool // to call SetACL
	Create    bool // make the entry if there is none; the fields below say what to make
	Dir       bool // a directory; without Create, the entry must be a directory
	Ephemeral bool // remove the entry when no session has a handle on it; a directory must also be empty
	Data      []byte
	ACL       ACLNames
}

// OpenHandle opens the entry at path, which may be the root. Close the handle when it is no longer needed.
//
// It returns ErrNotFound if there is no entry and Create is not set; ErrNotDir if Dir is set and the entry is a file;
// ErrIsDir if Create is set without Dir, and the entry is a directory; ErrPermission if an access control list does
// not allow the use; and the errors of [Client.Set].
func (c *Client) OpenHandle(ctx context.Context, path string, o HandleOptions) (*Handle, error) {
	return c.handle(ctx, path, func(s *Session) (*Handle, error) { return s.OpenHandle(ctx, path, o) })
}

// ParseHandle opens the handle that [Handle.String] returned. The new handle is for the same entry
// and the same uses. It holds no lock, and must be closed by itself.
//
// It returns ErrBadHandle if the text is not from this cell in its present epoch, or was changed; ErrNotFound if the
// entry is gone; and ErrPermission if this client may not use the entry like this.
func (c *Client) ParseHandle(ctx context.Context, text string) (*Handle, error) {
	return c.handle(ctx, "", func(s *Session) (*Handle, error) { return s.ParseHandle(ctx, text) })
}

func (c *Client) handle(ctx context.Context, path string, open func(*Session) (*Handle, error)) (*Handle, error) {
	for {
		s, err := c.defaultSession(ctx)
		if err != nil {
			return nil, callError(ctx, "open handle", path, err)
		}
		h, err := open(s)
		if err == nil || !needsNewSession(err) || ctx.Err() != nil {
			return h, err
		}
	}
}

// OpenHandle is [Client.OpenHandle] in this session.
func (s *Session) OpenHandle(ctx context.Context, path string, o HandleOptions) (*Handle, error) {
	path = strings.Clone(path) // the handle keeps it, and the caller may reuse the string's memory
	p, err := rule.CleanPath(path, s.client.terms.cell, s.client.terms.limits)
	if err == nil && o.Create && !o.Dir {
		err = rule.RefuseTrailingSlash(path)
	}
	var h *Handle
	if err == nil {
		h, err = s.openHandle(ctx, &handleOpening{path: p, o: o})
	}
	if err != nil {
		return nil, callError(ctx, "open handle", path, err)
	}
	h.given = path
	return h, nil
}

// ParseHandle is [Client.ParseHandle] in this session.
func (s *Session) ParseHandle(ctx context.Context, text string) (*Handle, error) {
	t, err := parseHandleText(strings.Clone(text)) // the handle keeps a part of it, as in OpenHandle
	if err == nil && (t.cell != s.client.terms.cell || t.epoch != s.core.Epoch()) {
		err = fmt.Errorf("%w: it is of cell %q in epoch %d; this is cell %q in epoch %d", ErrBadHandle, t.cell, t.epoch, s.client.terms.cell, s.core.Epoch())
	}
	var h *Handle
	if err == nil {
		h, err = s.openHandle(ctx, &handleOpening{path: t.path, o: HandleOptions{Write: t.write, ChangeACL: t.change}, instance: t.instance, seal: t.seal})
	}
	if err != nil {
		return nil, callError(ctx, "parse handle", t.path, err)
	}
	return h, nil
}

// handleOpening is one handle to be opened.
type handleOpening struct {
	path     string
	o        HandleOptions
	instance uint64         // of the entry that must be there; 0 = any
	seal     []byte         // of the text that says so
	fresh    bool           // there must be no entry
	conds    []command.Cond // when it is made
}

// openHandle opens a handle. That of a permanent entry which is there costs a read and leaves nothing in the cell. Of an
// ephemeral one the cell must know, and making one is a command.
func (s *Session) openHandle(ctx context.Context, x *handleOpening) (*Handle, error) {
	c, o := s.client, &x.o
	cmd, err := c.openCommand(x)
	if err != nil {
		return nil, err
	}
	a, err := c.cell.Query(ctx, wire.Query{
		Kind: wire.QueryHandle, Path: x.path, Write: o.Write, Change: o.ChangeACL, Instance: x.instance, Seal: x.seal, Principal: c.principal,
	})
	if err != nil {
		return nil, err
	}
	c.noteRevision(a.Revision)
	if a.Code == command.Permission && o.Create {
		a = wire.Answer{} // what making it needs is for the command to say
	}
	if err := rule.AnswerError(c.principal, &a); err != nil {
		return nil, err
	}
	st := &a.Entry.Stat
	switch {
	case x.instance != 0 && st.Instance != x.instance:
		return nil, rule.ErrGone
	case st.Instance == 0 && !o.Create:
		return nil, ErrNotFound
	case st.Instance == 0 || st.Ephemeral || x.fresh:
		return s.openByCommand(ctx, x, cmd)
	case o.Dir && !st.Dir:
		return nil, ErrNotDir
	case o.Create && !o.Dir && st.Dir:
		return nil, ErrIsDir
	}
	return s.adopt(x, st, a.Seal, 0)
}

func (s *Session) openByCommand(ctx context.Context, x *handleOpening, cmd *command.Command) (*Handle, error) {
	r, err := s.core.Send(ctx, cmd)
	shut := &command.Command{Kind: command.KindCloseHandle, Path: x.path, OpenSeq: cmd.Seq}
	if err != nil {
		if errors.Is(err, ErrUncertain) {
			s.core.ReleaseInBackground(shut) // what may have been opened is closed, and a copy on its way opens nothing
		}
		return nil, err
	}
	if r.Code != command.OK {
		return nil, rule.ResultError(s.client.principal, &r)
	}
	seq := uint64(0)
	if r.Stat.Ephemeral {
		seq = cmd.Seq
	}
	if x.o.Dir && !r.Stat.Dir {
		s.core.ReleaseInBackground(shut)
		return nil, ErrNotDir
	}
	return s.adopt(x, &r.Stat, r.Seal, seq)
}

// openCommand judges the options and makes the command that opens by them.
func (c *Client) openCommand(x *handleOpening) (*command.Command, error) {
	o := &x.o
	if !o.Create && (o.Ephemeral || len(o.Data) > 0 || o.ACL != (ACLNames{})) {
		return nil, fmt.Errorf("%w: HandleOptions: Ephemeral, Data and ACL say what to make; set Create too", ErrBadOptions)
	}
	if o.Dir && len(o.Data) > 0 {
		return nil, fmt.Errorf("%w: HandleOptions.Dir: a directory has no contents; pass no data", ErrBadOptions)
	}
	if limit := c.terms.limits.ValueBytes; len(o.Data) > limit {
		return nil, rule.TooLarge("contents", len(o.Data), limit)
	}
	acl, err := commandACL("HandleOptions.ACL", o.ACL)
	if err != nil {
		return nil, err
	}
	cmd := &command.Command{
		Kind: command.KindOpen, Path: x.path, Data: o.Data, Dir: o.Dir && o.Create, Ephemeral: o.Ephemeral, ACL: acl,
		Create: o.Create, New: x.fresh, Write: o.Write, ChangeACL: o.ChangeACL, Conds: x.conds,
	}
	if x.instance != 0 {
		cmd.Conds = append(cmd.Conds, command.Cond{Kind: command.CondInstance, Path: x.path, Generation: x.instance})
	}
	return cmd, nil
}

// adopt makes the handle the session's.
func (s *Session) adopt(x *handleOpening, st *command.Stat, seal []byte, seq uint64) (*Handle, error) {
	h := &Handle{session: s, path: x.path, instance: st.Instance, dir: st.Dir, write: x.o.Write, change: x.o.ChangeACL, openSeq: seq}
	h.text = handleText{
		cell: s.client.terms.cell, epoch: s.core.Epoch(), path: h.path, instance: h.instance, write: h.write, change: h.change, seal: seal,
	}.String()
	if s.GoneReason() != nil {
		return nil, s.client.cell.LostCause()
	}
	h.ctx, h.cancel = context.WithCancelCause(s.core.Life())
	return h, nil
}

// handleText is a handle as a text: what it is on and for, and a seal that the cell's key makes.
type handleText struct {
	cell          string
	epoch         uint64
	instance      uint64
	write, change bool
	path          string
	seal          []byte
}

const (
	handlePrefix  = "chubby-handle:1:"
	handleTextMax = 16 << 10
)

// String gives the one form of the text.
func (t handleText) String() string {
	mode := "r"
	if t.write {
		mode += "w"
	}
	if t.change {
		mode += "c"
	}
	return fmt.Sprintf("%s%s:%d:%d:%s:%s:%s", handlePrefix, url.QueryEscape(t.cell), t.epoch, t.instance, mode, (&url.URL{Path: t.path}).EscapedPath(), hex.EncodeToString(t.seal))
}

// parseHandleText takes a text apart. Whether the seal is good only the cell can tell.
func parseHandleText(text string) (handleText, error) {
	bad := func(why string) (handleText, error) {
		return handleText{}, fmt.Errorf("%w: %s", ErrBadHandle, why)
	}
	rest, ok := strings.CutPrefix(text, handlePrefix)
	if !ok || len(text) > handleTextMax {
		return bad("it is not the text form of a handle")
	}
	parts := strings.SplitN(rest, ":", 5)
	if len(parts) < 5 {
		return bad("it is cut off")
	}
	cut := strings.LastIndexByte(parts[4], ':')
	if cut < 0 {
		return bad("it is cut off")
	}
	var t handleText
	var err error
	if t.cell, err = url.QueryUnescape(parts[0]); err != nil {
		return bad("its cell")
	}
	if t.epoch, err = strconv.ParseUint(parts[1], 10, 64); err != nil {
		return bad("its epoch")
	}
	if t.instance, err = strconv.ParseUint(parts[2], 10, 64); err != nil || t.instance == 0 {
		return bad("its instance")
	}
	t.write, t.change = strings.Contains(parts[3], "w"), strings.Contains(parts[3], "c")
	if t.path, err = url.PathUnescape(parts[4][:cut]); err != nil || t.path == "" || t.path[0] != '/' {
		return bad("its path")
	}
	if t.seal, err = hex.DecodeString(parts[4][cut+1:]); err != nil || len(t.seal) == 0 {
		return bad("its check digits")
	}
	if t.String() != text {
		return bad("another form of it")
	}
	return t, nil
}
