package epoch

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/fault"
	"github.com/chubbygo/chubby/internal/protocol/witness"
	"github.com/chubbygo/chubby/internal/state/level"
	"github.com/chubbygo/chubby/internal/storage"
	"github.com/chubbygo/chubby/internal/transport"
)

// Content is what a backup has.
type Content struct {
	Cell     string
	Epoch    uint64
	Revision uint64
	Entries  int
	Bytes    int64 // of paths and contents
}

// Verify proves that Restore will take a backup: it reads all of it and judges the state in it, and writes nothing. Its errors are
// those of Restore, and ErrCorrupt if the cell was wrong when the backup was taken.
func Verify(r io.Reader) (Content, error) {
	root, err := read(r)
	if err == nil {
		err = level.Speaks(root, level.Release)
	}
	if err != nil {
		return Content{}, err
	}
	if err := root.Check(); err != nil {
		return Content{}, fmt.Errorf("%w: the backup is whole, but the cell was not: %w", fault.ErrCorrupt, err)
	}
	n := root.Counts()
	return Content{Cell: root.Cell(), Epoch: root.Epoch(), Revision: root.Revision(), Entries: n.Entries, Bytes: n.Bytes}, nil
}

// Node is what a store says about the node that is kept in it.
type Node struct {
	ID, Cell string
	Epoch    uint64
	Members  []Server // of its cell, itself included, as it last heard
	Damaged  bool     // Open refuses it: only Recover takes it

	Server raft.ServerID // by which raft knows it
	Conf   raft.Configuration
}

// Server is a member as a log has it.
type Server struct {
	ID, Addr string
	Voter    bool
}

// Inspect reads who the members of a closed node's cell are, of any node that Recover would take. It opens the node as each start
// does. If it is refused as damaged, it reads a copy, which it makes in dir and removes: what can be saved of the files is still
// for somebody to decide.
func Inspect(dir string) (Node, error) {
	n, err := inspect(storage.Config{Dir: dir, AnyIdentity: true})
	if !errors.Is(err, fault.ErrCorrupt) {
		return n, err
	}
	err = storage.ReadSalvaged(dir, func(dir string) (err error) {
		n, err = inspect(storage.Config{Dir: dir, AnyIdentity: true, Lossy: true})
		return err
	})
	n.Damaged = true
	return n, err
}

func inspect(c storage.Config) (n Node, err error) {
	s, err := storage.Open(c)
	if err != nil {
		return n, err
	}
	_, conf, err := latest(s)
	id := s.Identity()
	n = Node{ID: id.ID, Cell: id.Cell, Epoch: id.Epoch, Server: id.Server(), Conf: conf}
	for _, m := range witness.Nodes(conf).Servers {
		n.Members = append(n.Members, Server{ID: transport.NodeID(m.ID), Addr: string(m.Address), Voter: m.Suffrage == raft.Voter})
	}
	return n, errors.Join(err, s.Close())
}
