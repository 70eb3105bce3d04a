package server

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// endless is a data source that always has another part. If during is set, it runs while each part
// is being produced.
type endless struct {
	during func()
	closed int
}

func (s *endless) firstPart(ctx context.Context) ([]byte, bool, error) {
	return s.nextPart(ctx, partCall{})
}
func (s *endless) close() { s.closed++ }

func (s *endless) nextPart(context.Context, partCall) ([]byte, bool, error) {
	if s.during != nil {
		s.during()
	}
	return nil, true, nil
}

// A node frees the resources of a client's download, such as a backup, exactly once when the
// download is interrupted.
func TestMultipartResponseClosesItsSourceOnce(t *testing.T) {
	// The node sends such a response in parts, and must not close the source of those parts while
	// it is reading a part.
	kind := &cursorKind{"test", 1, time.Second}
	endBusy := func(t *testing.T, r *cursorTable, s *endless) {
		s.during = func() {
			if r.closeCursor(1); s.closed > 0 {
				t.Error("closed while it makes a part")
			}
		}
	}
	for name, run := range map[string]func(t *testing.T, r *cursorTable, s *endless){
		"by the client": func(t *testing.T, r *cursorTable, s *endless) {
			_, _ = r.openCursor(t.Context(), kind, 1, s)
			r.closeCursor(1)
		},
		"with the stream": func(t *testing.T, r *cursorTable, s *endless) {
			_, _ = r.openCursor(t.Context(), kind, 1, s)
			r.closeAll()
		},
		"by time": func(t *testing.T, r *cursorTable, s *endless) {
			_, _ = r.openCursor(t.Context(), kind, 1, s)
			time.Sleep(kind.idleTimeout)
			synctest.Wait()
		},
		"during the first part": func(t *testing.T, r *cursorTable, s *endless) {
			endBusy(t, r, s)
			_, _ = r.openCursor(t.Context(), kind, 1, s)
		},
		"during a later part": func(t *testing.T, r *cursorTable, s *endless) {
			_, _ = r.openCursor(t.Context(), kind, 1, s)
			endBusy(t, r, s)
			_, _ = r.nextPart(t.Context(), kind, partCall{cursorNumber: 1})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, s := new(cursorTable), new(endless)
				run(t, r, s)
				if _, err := r.openCursor(t.Context(), kind, 1, new(endless)); err != nil || s.closed != 1 {
					t.Errorf("closed %d times; the next cursor: %v", s.closed, err)
				}
				if r.closeAll(); s.closed != 1 {
					t.Errorf("closed %d times", s.closed)
				}
			})
		})
	}
}

// When a node sends a large response in chunks, a client that asks for a chunk in an invalid way
// gets an error.
func TestInvalidRequestsForResponsePartsAreRefused(t *testing.T) {
	// The client gives each response a number, and must not reuse the number of an unfinished
	// response. The client must also wait for each chunk before it requests the next chunk.
	one, other := &cursorKind{"one", 1, 0}, &cursorKind{"other", 1, 0}
	r, s, surplus := new(cursorTable), new(endless), new(endless)
	want := func(what string, want error) func([]byte, error) {
		return func(_ []byte, err error) {
			if !errors.Is(err, want) {
				t.Errorf("%s: %v, want %v", what, err, want)
			}
		}
	}
	want("the first", nil)(r.openCursor(t.Context(), one, 1, s))
	want("its number again", fault.ErrBadOptions)(r.openCursor(t.Context(), other, 1, new(endless)))
	want("one too many", fault.ErrOverloaded)(r.openCursor(t.Context(), one, 2, surplus))
	want("another kind", nil)(r.openCursor(t.Context(), other, 2, new(endless)))
	want("a part of the wrong kind", fault.ErrNotFound)(r.nextPart(t.Context(), other, partCall{cursorNumber: 1}))
	s.during = func() {
		s.during = nil
		want("two parts at once", fault.ErrNotFound)(r.nextPart(t.Context(), one, partCall{cursorNumber: 1}))
	}
	want("the next part", nil)(r.nextPart(t.Context(), one, partCall{cursorNumber: 1}))
	if s.closed != 0 || surplus.closed != 1 {
		t.Errorf("the first was closed %d times, the refused one %d times", s.closed, surplus.closed)
	}
}
