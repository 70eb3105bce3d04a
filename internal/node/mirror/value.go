package mirror

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/chubbygo/chubby/internal/base/sum"
	"github.com/chubbygo/chubby/internal/node/epoch"
	"github.com/chubbygo/chubby/internal/protocol/register"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/level"
)

const (
	labelPrefix = "chubby mirror 1 "
	loadTimeout = time.Minute // for the copy or the changes, if their size is not known
)

// position orders the states of a line.
type position struct{ Epoch, Index uint64 }

func positionOf(root *state.State) position { return position{root.Epoch(), root.Index()} }

// dataPositionOf returns the least position that is known to have every key of root.
func dataPositionOf(root *state.State) position { return position{root.Epoch(), root.DataIndex()} }

func (p position) isBefore(q position) bool {
	return p.Epoch < q.Epoch || p.Epoch == q.Epoch && p.Index < q.Index
}

// label describes the state in the copy or in the changes. It is the comment in their gzip header, so
// that gunzip turns the copy into an ordinary backup.
type label struct {
	position
	Term   uint64
	Line   string
	Time   time.Time // when the state was current; only for reports
	Nonce  string    // the name of a copy; it also keeps a store from repeating a version
	Copy   string    `json:",omitempty"` // of changes: the Nonce of their copy
	Sealed bool      `json:",omitempty"` // of changes: their copy is about to be replaced
}

func labelOf(root *state.State) label {
	return label{position: positionOf(root), Term: root.Term(), Line: root.Line(), Time: time.Now().UTC()}
}

// value is the copy or the changes. A missing or damaged value has the zero label.
type value struct {
	label
	bytes   []byte
	version string
}

func (v value) isDamaged() bool { return v.version != "" && v.Nonce == "" }

// encodeValue compresses what write writes, under the label l with a new nonce.
func encodeValue(l label, write func(io.Writer) error) (value, error) {
	l.Nonce = rand.Text()
	text, err := json.Marshal(l)
	var b bytes.Buffer
	z, _ := gzip.NewWriterLevel(&b, gzip.BestSpeed) // The level is valid.
	z.Comment = signLabel(string(text))
	err = errors.Join(err, write(z), z.Close())
	return value{label: l, bytes: b.Bytes()}, err
}

// signLabel adds a checksum to a label's JSON, because gzip has none for its header.
func signLabel(text string) string {
	return fmt.Sprintf("%s%016x %s", labelPrefix, sum.OfString(text), text)
}

// parseLabel checks all checksums of a value, and returns its label, or the zero label if one is wrong.
func parseLabel(b []byte) (l label) {
	z, err := gzip.NewReader(bytes.NewReader(b))
	if err != nil {
		return label{}
	}
	_, text, _ := strings.Cut(strings.TrimPrefix(z.Comment, labelPrefix), " ")
	if _, err := io.Copy(io.Discard, z); err != nil || z.Comment != signLabel(text) || json.Unmarshal([]byte(text), &l) != nil {
		return label{}
	}
	return l
}

// unpack writes what was compressed into v.
func (v value) unpack(w io.Writer) error {
	z, err := gzip.NewReader(bytes.NewReader(v.bytes))
	if err == nil {
		_, err = io.Copy(w, z)
	}
	return err
}

// transferTimeout limits a call for a value of about this size.
func transferTimeout(size int) time.Duration { return slowTimeout + 8*costOf(size) }

func loadValue(ctx context.Context, from register.Register, limit time.Duration) (v value, err error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if v.bytes, v.version, err = from.Load(ctx); err != nil {
		return value{}, fmt.Errorf("cannot read the mirror's store: %w", err)
	}
	return v, nil
}

// saved is the copy and the changes, as a replica has read or written them.
type saved struct{ copy, changes value }

// readSaved reads the changes before the copy; see step 2 of the argument.
func (m *Mirror) readSaved(ctx context.Context, limit time.Duration) (s saved, err error) {
	if s.changes, err = loadValue(ctx, m.changes, limit); err != nil {
		return saved{}, err
	}
	if s.copy, err = loadValue(ctx, m.copy, limit); err != nil {
		return saved{}, err
	}
	s.changes.label, s.copy.label = parseLabel(s.changes.bytes), parseLabel(s.copy.bytes)
	return s, nil
}

// namesCopy reports whether the changes belong to the copy.
func (s saved) namesCopy() bool { return s.changes.Nonce != "" && s.changes.Copy == s.copy.Nonce }

func (s saved) isSealed() bool { return s.namesCopy() && s.changes.Sealed }

// hasChanges reports whether the changes add to the copy. A mere seal has no position.
func (s saved) hasChanges() bool { return s.namesCopy() && s.changes.Epoch != 0 }

// newest describes the saved state. It is zero if there is none, or if it is damaged.
func (s saved) newest() label {
	switch {
	case s.changes.isDamaged():
		return label{}
	case s.hasChanges():
		return s.changes.label
	}
	return s.copy.label
}

func (s saved) checkpoint() checkpoint {
	l := s.newest()
	return checkpoint{position: l.position, Covers: l.Index, Time: l.Time}
}

// decode returns the saved state. Its errors tell an operator what to do.
func (s saved) decode() (*state.State, error) {
	const cureCopy = "restore the store's values; only to start without the keys, stop all replicas, " +
		"and delete the mirror's head, copy and changes"
	const cureChanges = "restore the store's values; only to start with the older keys of the copy, stop all replicas, " +
		"and delete the mirror's head and changes"
	if s.copy.version == "" {
		return nil, errors.New("the mirror's copy is missing; " + cureCopy)
	}
	root, err := readState(s.copy, epoch.Load)
	if err != nil {
		return nil, fmt.Errorf("the mirror's copy is damaged, or of a newer release or another program (%v); %s", err, cureCopy)
	}
	if s.hasChanges() || s.changes.isDamaged() {
		if root, err = readState(s.changes, func(r io.Reader) (*state.State, error) { return applyChanges(root, r) }); err != nil {
			return nil, fmt.Errorf("the mirror's changes are damaged, or of a newer release (%v); %s", err, cureChanges)
		}
	}
	return root, nil
}

// readState returns the state that read makes of v, if it is the one in v's label.
func readState(v value, read func(io.Reader) (*state.State, error)) (*state.State, error) {
	z, err := gzip.NewReader(bytes.NewReader(v.bytes))
	if err != nil {
		return nil, err
	}
	root, err := read(z)
	if err == nil && (v.isDamaged() || positionOf(root) != v.position) {
		err = errors.New("its label is wrong")
	}
	return root, err
}

// applyChanges passes the new snapshot through a pipe, so that the keys are in memory only once.
func applyChanges(base *state.State, changes io.Reader) (*state.State, error) {
	r, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		w.CloseWithError(base.WriteChanged(w, changes))
	}()
	root, err := state.ReadSharing(r, base)
	r.Close()
	<-written
	if err != nil {
		return nil, err
	}
	return root, level.Speaks(root, level.Release)
}
