// Package memmirror is a store in memory for chubby.Options.Mirror, with faults.
package memmirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/base/receipt"
	"github.com/chubbygo/chubby/internal/base/sum"
)

// Values are the values of a store by their names.
type Values map[string]string

// Store is the database or bucket. Like S3, it uses a checksum as the version. The zero value is empty.
type Store struct {
	mu      sync.Mutex
	values  Values
	traffic map[string]Traffic
}

// Traffic counts the successful writes of a value.
type Traffic struct{ Writes, Bytes int }

func versionOf(value string, exists bool) string {
	if !exists {
		return ""
	}
	return fmt.Sprintf("%x", sum.OfString(value))
}

// Load is that of chubby.Mirror, without delay or fault.
func (s *Store) Load(_ context.Context, name string) ([]byte, string, error) {
	value, ok := s.Values()[name]
	return []byte(value), versionOf(value, ok), nil
}

// Swap is that of chubby.Mirror, without delay or fault.
func (s *Store) Swap(ctx context.Context, name, version string, value []byte) (err error) {
	s.Edit(func(values Values) {
		if old, ok := values[name]; versionOf(old, ok) != version {
			err = errors.New("somebody else has written")
			return
		}
		values[name] = string(value)
		receipt.Tell(ctx, versionOf(values[name], true))
		s.traffic[name] = Traffic{s.traffic[name].Writes + 1, s.traffic[name].Bytes + len(value)}
	})
	return err
}

// Edit changes the values behind the cell's back.
func (s *Store) Edit(f func(Values)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.values == nil {
		s.values, s.traffic = Values{}, map[string]Traffic{}
	}
	f(s.values)
}

// Values returns a copy of the values.
func (s *Store) Values() (values Values) {
	s.Edit(func(v Values) { values = maps.Clone(v) })
	return values
}

// Restore replaces all values.
func (s *Store) Restore(values Values) {
	s.Edit(func(v Values) {
		clear(v)
		maps.Copy(v, values)
	})
}

// TakeTraffic returns the writes since its last call, by name.
func (s *Store) TakeTraffic() (traffic map[string]Traffic) {
	s.Edit(func(Values) { traffic, s.traffic = s.traffic, map[string]Traffic{} })
	return traffic
}

// Link is a chubby.Mirror: one way to a Store. Each call takes 5 ms. Its faults may change at any time.
type Link struct {
	Store *Store

	Down, Hangs, ReadOnly atomic.Bool
	MaxBytes              atomic.Int64 // the largest value that a write may have; 0 for no limit
	Slow                  atomic.Int64 // what each call takes longer, as a time.Duration

	onSwap atomic.Pointer[SwapFunc]
}

// SwapFunc is called in place of a write that has met no other fault. It may call write at any time, or
// never, and its result is that of Swap.
type SwapFunc func(name string, size int, write func() error) error

// OnSwap sets the link's SwapFunc, or removes it if f is nil.
func (l *Link) OnSwap(f SwapFunc) { l.onSwap.Store(&f) }

// NewLink returns a way to s without faults.
func (s *Store) NewLink() *Link { return &Link{Store: s} }

func (l *Link) travel(ctx context.Context) error {
	if l.Hangs.Load() {
		<-ctx.Done()
	}
	if life.Sleep(ctx, 5*time.Millisecond+time.Duration(l.Slow.Load())) && l.Down.Load() {
		return errors.New("the store is down")
	}
	return ctx.Err()
}

// Load is that of chubby.Mirror.
func (l *Link) Load(ctx context.Context, name string) ([]byte, string, error) {
	if err := l.travel(ctx); err != nil {
		return nil, "", err
	}
	return l.Store.Load(ctx, name)
}

// Swap is that of chubby.Mirror.
func (l *Link) Swap(ctx context.Context, name, version string, value []byte) error {
	kept := string(value)
	write := func() error { return l.Store.Swap(ctx, name, version, []byte(kept)) }
	switch err, limit := l.travel(ctx), l.MaxBytes.Load(); {
	case err != nil:
		return err
	case l.ReadOnly.Load():
		return errors.New("the store is read-only")
	case limit > 0 && int64(len(value)) > limit:
		return fmt.Errorf("the store takes at most %d bytes", limit)
	}
	if onSwap := l.onSwap.Load(); onSwap != nil && *onSwap != nil {
		return (*onSwap)(name, len(value), write)
	}
	return write()
}
