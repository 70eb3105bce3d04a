package chubby

import (
	"context"
	"fmt"
	"iter"
	"path"
	"strings"

	"github.com/chubbygo/chubby/internal/protocol/rule"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// ListOptions says what [Client.Children] gives. The zero value is all children from the first on,
// without contents.
type ListOptions struct {
	// After is the Path of a child, which need not exist any more. Children begins with the next
	// one. So a loop that was cut off can continue behind the last entry that it had.
	After string
	// Contents adds the contents of files, in Entry.Data. A remote Client gets ErrConflict if its
	// member has an older release.
	Contents bool
}

const (
	// childrenPerPage is how many children one query of Children returns. That is enough for most
	// directories, and arrives soon over a slow network.
	childrenPerPage = 1000
	// contentBytesPerPage limits the bytes of contents and paths in one response of Children. A single
	// file may be larger.
	contentBytesPerPage = 1 << 20
	// maxListContentsChildren is the largest number of children that ListContents returns.
	maxListContentsChildren = 8192
)

// Children gives the children of a directory one after the other, sorted by name. It needs little
// memory however large the directory is, because it asks for parts: at most 1,000 children, and
// with contents at most 1 MiB.
//
//	for e, err := range client.Children(ctx, "/jobs", chubby.ListOptions{}) {
//		if err != nil {
//			return err
//		}
//		...
//	}
//
// Each part is linearizable and of one moment, but two parts are of different moments. So a child
// that exists during the whole loop comes exactly once, and a child that is made or deleted during
// the loop may be missing. If you need the directory at one moment, use [Client.List] or
// [Client.ListContents]. To miss no change, begin a [Client.Watch] before the loop. The loop may
// take its time: nothing waits for it.
//
// If the caller may not read a child, the child has only its Path and Stat.Dir.
//
// After an error the loop ends. The errors are ErrNotFound, also if the directory is deleted during
// the loop, ErrNotDir, ErrBadOptions, and the errors of [Client.Get].
func (c *Client) Children(ctx context.Context, dir string, o ListOptions) iter.Seq2[Entry, error] {
	dir, o.After = strings.Clone(dir), strings.Clone(o.After) // the caller may reuse their memory before the loop
	return func(yield func(Entry, error) bool) {
		q, err := c.childrenQuery(dir, o)
		for more := true; more && err == nil; {
			var a wire.Answer
			a, err = c.queryChildrenPage(ctx, q)
			if err != nil {
				break
			}
			for i := range a.Entries {
				e := Entry{Path: a.Entries[i].Path, Stat: entryStat(&a.Entries[i])}
				if o.Contents {
					e = publicEntry(a.Entries[i])
				}
				if !yield(e, nil) {
					return
				}
				q.After = e.Path
			}
			more = a.More
		}
		if err != nil {
			yield(Entry{}, callError(ctx, "children", dir, err))
		}
	}
}

// ListContents is [Client.List] with the contents of files. All entries are of one moment, so files
// that belong together fit each other.
//
// The directory may have up to 8,192 children that take up to 1 MiB, contents and paths together.
// For a larger one ListContents returns ErrTooLarge; use [Client.Children] with
// [ListOptions].Contents, which gives it in parts. A remote Client gets ErrConflict if its member
// has an older release. The other errors are those of List.
func (c *Client) ListContents(ctx context.Context, dir string) ([]Entry, error) {
	stored, err := c.listContents(ctx, dir)
	if err != nil {
		return nil, callError(ctx, "list contents", dir, err)
	}
	list := make([]Entry, len(stored))
	for i := range stored {
		list[i] = publicEntry(stored[i])
	}
	return list, nil
}

// listContents is ListContents with contents that alias the response.
func (c *Client) listContents(ctx context.Context, dir string) ([]wire.Stored, error) {
	q, err := c.childrenQuery(dir, ListOptions{Contents: true})
	q.Most, q.Whole = maxListContentsChildren, true
	var a wire.Answer
	if err == nil {
		a, err = c.queryChildrenPage(ctx, q)
	}
	if err == nil && a.More {
		err = fmt.Errorf("%w: more than %d children, or more than 1 MiB with their contents; "+
			"use Children with ListOptions.Contents", ErrTooLarge, maxListContentsChildren)
	}
	if err != nil {
		return nil, err
	}
	return a.Entries, nil
}

// queryChildrenPage queries the cell for one page of the children of a directory.
func (c *Client) queryChildrenPage(ctx context.Context, q wire.Query) (wire.Answer, error) {
	a, err := c.cell.Query(ctx, q)
	if err != nil {
		return wire.Answer{}, err
	}
	c.noteRevision(a.Revision)
	return a, rule.AnswerError(c.principal, &a)
}

func (c *Client) childrenQuery(dir string, o ListOptions) (wire.Query, error) {
	q := wire.Query{Kind: wire.QueryList, Most: childrenPerPage, Principal: c.principal}
	if o.Contents {
		q.Bytes = contentBytesPerPage
	}
	var err error
	q.Path, err = rule.CleanPath(dir, c.terms.cell, c.terms.limits)
	if err != nil || o.After == "" {
		return q, err
	}
	q.After, err = rule.CleanPath(o.After, c.terms.cell, c.terms.limits)
	if err != nil {
		return q, err
	}
	if q.After == "/" || path.Dir(q.After) != q.Path {
		return q, fmt.Errorf("%w: ListOptions.After: %q is not in %q; use the Path of an entry that Children gave",
			ErrBadOptions, o.After, dir)
	}
	return q, nil
}
