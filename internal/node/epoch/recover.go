package epoch

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/state"
	"github.com/chubbygo/chubby/internal/state/command"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/storage"
)

// Consent judges whether a node may become the only member of its cell, whose members were those of conf.
type Consent func(self raft.ServerID, conf raft.Configuration) error

// Recover makes the node that is kept in a store the only member of its cell, with everything that it has, committed or not. Who
// knew what was committed is gone, and what was not does no harm: whoever offered it was told nothing certain, and the sessions
// that could ask again end with the epoch. raft's own RecoverCluster is not used: it skips snapshots that it cannot read, and its
// steps are not atomic.
//
// When it fails, or the process dies, the node is what it was, and Recover can be used again. c says where the store is and, by
// AnyIdentity, that any node's will do. may, if there is one, has the last word before anything is written.
func Recover(c storage.Config, may Consent) error {
	s, err := storage.Open(c)
	if err != nil {
		return err
	}
	if err := errors.Join(succeed(s, may), s.Close()); err != nil {
		return err
	}
	// Opening it drops what the new snapshot replaced, and proves that it can be opened.
	if s, err = storage.Open(c); err != nil {
		return err
	}
	return s.Close()
}

// RecoverDir is Recover for a directory in any state. Of damaged files it takes all that can be read.
func RecoverDir(dir string, may Consent) error {
	c := storage.Config{Dir: dir, AnyIdentity: true}
	err := Recover(c, may)
	c.Lossy = true
	if storage.IsForgetful(err) {
		err = Recover(c, may)
	}
	if errors.Is(err, fault.ErrCorrupt) {
		err = storage.Salvage(dir, func(dir string) error {
			c.Dir = dir
			return Recover(c, may)
		})
	}
	return err
}

func succeed(s *storage.Store, may Consent) error {
	root, conf, err := latest(s)
	if err != nil {
		return err
	}
	id := s.Identity()
	self, addr := id.Server(), id.ID
	for _, m := range conf.Servers {
		if m.ID == self && m.Address != "" {
			addr = string(m.Address)
		}
	}
	next, err := begin(root, s.Term(), addr)
	if err != nil {
		return storage.Corruptf(storage.LogFileName, "%v", err)
	}
	if may != nil {
		if err := may(self, conf); err != nil {
			return err
		}
	}
	return s.Succeed(next)
}

// latest gives the state after everything that is stored, and the last configuration in it.
func latest(s *storage.Store) (*state.State, raft.Configuration, error) {
	id := s.Identity()
	root := state.New(id.Cell, id.Epoch)
	m := state.NewMachine(root)
	conf, err := s.Replay(func(index, term uint64, r io.Reader) (err error) {
		if root, err = state.Read(r); err != nil {
			return err
		}
		if root.Cell() != id.Cell || root.Epoch() != id.Epoch || root.Index() > index {
			return fmt.Errorf("it is the state of cell %q, epoch %d, at index %d", root.Cell(), root.Epoch(), root.Index())
		}
		m = state.NewMachine(root)
		if index > root.Index() {
			m.Advance(index, term) // raft's own entries do not reach the state
		}
		return nil
	}, func(l *raft.Log) error {
		err := execute(m, l)
		m.Publish() // its events are nobody's
		return err
	})
	if err != nil {
		return nil, conf, err
	}
	root, _ = m.Publish()
	return root, conf, level.Speaks(root, level.Release)
}

// execute applies an entry whose results nobody waits for.
func execute(m *state.Machine, l *raft.Log) error {
	m.Advance(l.Index, l.Term)
	if l.Type != raft.LogCommand {
		return nil
	}
	e, err := command.ParseEntry(l.Data)
	for err == nil {
		var raw []byte
		var ok bool
		if raw, ok, err = e.Next(); err == nil && !ok {
			return nil
		}
		if err == nil {
			if _, err := level.Apply(m, l, raw, level.Release); err != nil {
				return err
			}
		}
	}
	return level.Undecodable(err)
}
