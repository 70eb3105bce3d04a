//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
)

const commandTimeout = 30 * time.Minute

type replica struct {
	*chubby.Node
	valueBytes int
	writers    int // concurrent calls
}

// runReplica opens a node, and executes commands. A command is a name, the number of keys in the cell,
// and the version of their values. The response is one number.
func runReplica(commands io.Reader, valueBytes int) error {
	o, err := chubby.LoadEnv()
	if err != nil {
		return err
	}
	o.Logger = nil
	n, err := chubby.Open(o)
	if err != nil {
		return err
	}
	defer n.Close()
	r := replica{n, valueBytes, min(max(256<<10/(valueBytes+1), 1), 128)}
	for {
		var name string
		var keys, version int
		if _, err := fmt.Fscanln(commands, &name, &keys, &version); err != nil {
			return err
		}
		response, err := r.execute(name, keys, bytes.Repeat([]byte{byte(version)}, r.valueBytes))
		if err != nil {
			return fmt.Errorf("%s: %s: %w", o.ID, name, err)
		}
		fmt.Println(response)
	}
}

func (r replica) execute(name string, keys int, value []byte) (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	switch name {
	case "fill":
		return r.fill(ctx, keys, value)
	case "rewrite":
		return r.rewrite(ctx, keys, value)
	case "check":
		return 0, r.check(ctx, keys, value)
	case "leads":
		if r.Status().Role == chubby.RoleLeader {
			return 1, nil
		}
		return 0, nil
	}
	return 0, errors.New("unknown command")
}

func keyPath(i int) string { return fmt.Sprintf("/data/%08d", i) }

// fill writes keys from first on until the cell is full, and returns the first key that was refused.
func (r replica) fill(ctx context.Context, first int, value []byte) (int, error) {
	for errs := make([]error, r.writers); ; first += r.writers {
		var wg sync.WaitGroup
		for i := range errs {
			wg.Go(func() { _, errs[i] = r.Set(ctx, keyPath(first+i), value) })
		}
		wg.Wait()
		for i, err := range errs {
			if errors.Is(err, chubby.ErrNoSpace) {
				return first + i, nil
			} else if err != nil {
				return 0, err
			}
		}
	}
}

// rewrite gives all keys a new value, and leaves the cell full again. A full cell refuses every Set,
// so rewrite first deletes the keys that the last concurrent calls may have written.
func (r replica) rewrite(ctx context.Context, keys int, value []byte) (int, error) {
	for i := max(keys-2*r.writers, 0); i < keys+r.writers; i++ {
		if err := r.Delete(ctx, keyPath(i)); err != nil && !errors.Is(err, chubby.ErrNotFound) {
			return 0, err
		}
	}
	return r.fill(ctx, 0, value)
}

// check waits until this replica has caught up, and compares its own copy of each key with value.
func (r replica) check(ctx context.Context, keys int, value []byte) error {
	for {
		err := r.WaitReady(ctx)
		if err == nil {
			_, err = r.Stat(ctx, "/")
		}
		if err == nil {
			break
		}
		if ctx.Err() != nil {
			return err
		}
		time.Sleep(100 * time.Millisecond) // calls fail while the replica rejoins
	}
	for i := range keys {
		e, err := r.FastGet(ctx, keyPath(i))
		if err != nil {
			return err
		}
		if !bytes.Equal(e.Data, value) {
			return fmt.Errorf("%s has an old value", e.Path)
		}
	}
	return nil
}
