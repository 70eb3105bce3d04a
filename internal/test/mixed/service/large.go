package main

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"math/rand/v2"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/mixed"
)

// largeKeys yields the same 768 KiB of keys in every process. They cannot be compressed, so a mirror
// needs several pieces for them.
func largeKeys() iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		noise := rand.NewChaCha8([32]byte{})
		for i := range 48 {
			data := make([]byte, 16<<10)
			_, _ = noise.Read(data) // It never fails.
			if !yield(fmt.Sprint(mixed.LargePath, "/", i), data) {
				return
			}
		}
	}
}

// writeLargeKeys skips the paths in written and adds to them, so that a retry on a busy machine gets further.
func writeLargeKeys(ctx context.Context, client *chubby.Client, written map[string]bool) error {
	for path, data := range largeKeys() {
		if written[path] {
			continue
		}
		if _, err := client.Set(ctx, path, data); err != nil {
			return err
		}
		written[path] = true
	}
	return nil
}

func compareLargeKeys(ctx context.Context, client *chubby.Client) error {
	for path, want := range largeKeys() {
		e, err := client.Get(ctx, path)
		if err != nil {
			return err
		}
		if !bytes.Equal(e.Data, want) {
			return fmt.Errorf("%s has other data", path)
		}
	}
	return nil
}
