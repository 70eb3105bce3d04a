package witness

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/protocol/register"
)

// Found makes a new witness of the register, for the leader of a term. Both holders have its log up
// to the entry shared, which is of this term. raft does not know the witness yet.
func (v *Voter) Found(
	ctx context.Context, cell string, term, shared uint64, holders []raft.ServerID,
) (id raft.ServerID, err error) {
	err = v.runAttempt(ctx, toFound, func(ctx context.Context) error {
		v.dropGrant()
		b, version, err := v.readValue(ctx)
		if err != nil {
			return err
		}
		n, ok := parseValue(b)
		ours := n.Cell == cell || v.local().Diskless.isSuccessorOf(n.Diskless)
		if len(b) > 0 && (!ok || !ours && !n.Free) {
			return ErrTaken
		}
		if !v.swapProved {
			version, err = v.proveSwap(ctx, version, &n)
			if err != nil {
				return err
			}
		}
		n = registerValue{
			Cell:    cell,
			Witness: raft.ServerID(idPrefix + rand.Text()),
			Term:    term,
			Holders: holders,
			Since:   time.Now(),
			Writes:  n.Writes,
			Acked:   Position{Term: term, Index: shared},
		}
		if err := v.writeValue(ctx, version, n); err != nil {
			return err
		}
		id = n.Witness
		return nil
	})
	return id, err
}

// NoteRefusal is called in the place of Found, if the store has failed the test of the other node.
// It returns that error, and View shows it. The refusal ends with the other node's process.
func (v *Voter) NoteRefusal(ctx context.Context, other string) error {
	return v.runAttempt(ctx, toFound, func(context.Context) error {
		return fmt.Errorf("%s has found that %v; then start %[1]s again", other, register.ErrUnsafe)
	})
}

// proveSwap checks that the register compares before it replaces. It leaves a value that names no
// witness, stores that value in n, and returns its version.
func (v *Voter) proveSwap(ctx context.Context, version string, n *registerValue) (now string, err error) {
	next := registerValue{Cell: n.Cell, Free: true, Writes: n.Writes}
	var last []byte
	err = register.Prove(ctx, v.register, version, func() []byte {
		next.Writes++
		last, _ = json.Marshal(next) // cannot fail for numbers and strings
		return last
	})
	if errors.Is(err, register.ErrUnsafe) {
		v.swapUnsafe = fmt.Errorf("%w; then start this node again", err)
		return "", v.swapUnsafe
	}
	if err != nil {
		return "", err
	}
	v.swapProved, *n = true, next
	value, now, err := v.readValue(ctx)
	if err == nil && !bytes.Equal(value, last) {
		err = register.ErrOverwritten
	}
	return now, err
}
