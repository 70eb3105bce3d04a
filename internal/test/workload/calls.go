package workload

import (
	"context"
	"fmt"
	"testing"

	"github.com/chubbygo/chubby"
)

const keys = 1000

// Value is what the benchmarks write. It must not be modified.
var Value = make([]byte, 100)

// Key returns one of 1,000 paths.
func Key(i int) string { return fmt.Sprintf("/bench/k%d", i%keys) }

// Fill writes all keys, and waits until each node has them.
func Fill(b *testing.B, nodes []*chubby.Node) {
	b.Helper()
	const batch = 100
	for first := 0; first < keys; first += batch {
		var txn chubby.Txn
		for i := range batch {
			txn.Then = append(txn.Then, chubby.OpSet(Key(first+i), Value))
		}
		if _, err := nodes[0].Txn(b.Context(), txn); err != nil {
			b.Fatal(err)
		}
	}
	for _, n := range nodes {
		if _, err := n.Get(b.Context(), Key(0)); err != nil {
			b.Fatal(err)
		}
	}
}

// Set returns an Op that writes a key. Like the other Ops, it spreads the callers over the nodes.
func Set(b *testing.B, nodes []*chubby.Node) Op {
	return func(caller, i int) error {
		_, err := nodes[caller%len(nodes)].Set(b.Context(), Key(i), Value)
		return err
	}
}

// Get fills the cell, and returns an Op that makes a linearizable read.
func Get(b *testing.B, nodes []*chubby.Node) Op {
	Fill(b, nodes)
	return func(caller, i int) error {
		_, err := nodes[caller%len(nodes)].Get(b.Context(), Key(i))
		return err
	}
}

// FastGet fills the cell, and returns an Op that reads from the memory of the caller's node.
func FastGet(b *testing.B, nodes []*chubby.Node) Op {
	Fill(b, nodes)
	return func(caller, i int) error {
		_, err := nodes[caller%len(nodes)].FastGet(b.Context(), Key(i))
		return err
	}
}

// LockCycle returns an Op that locks and unlocks. Every caller has a lock of its own.
func LockCycle(b *testing.B, nodes []*chubby.Node) Op {
	return func(caller, _ int) error {
		l, err := nodes[caller%len(nodes)].Lock(b.Context(), fmt.Sprintf("/bench/lock%d", caller))
		if err != nil {
			return err
		}
		return l.Unlock(b.Context())
	}
}

// WithLock returns an Op that calls an empty function under a lock. Every caller has a lock of its own.
func WithLock(b *testing.B, nodes []*chubby.Node) Op {
	return func(caller, _ int) error {
		path := fmt.Sprintf("/bench/lock%d", caller)
		return nodes[caller%len(nodes)].WithLock(b.Context(), path, func(context.Context, *chubby.Lock) error { return nil })
	}
}
