// Package register tests whether a store has the compare-and-swap that a witness needs, before a
// cell trusts the store.
package register

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
)

// Register is [github.com/chubbygo/chubby.Witness].
type Register interface {
	Load(ctx context.Context) (value []byte, version string, err error)
	Swap(ctx context.Context, version string, value []byte) error
}

// ErrUnsafe means that a store overwrites a value without comparing its version. With such a
// witness both nodes could continue alone.
var ErrUnsafe = errors.New("this store cannot be a witness, because it does not compare and replace in one step; " +
	"use one that honours conditional writes")

// numRacingWriters is how many writers race in Prove. A store that compares and replaces in two
// steps nearly always lets several of eight win.
const numRacingWriters = 8

// Prove replaces the value that has this version, "" if there is none, and thereby tests whether
// the register can be a witness.
//
// Several writers try the swap at the same time, each with a unique value that next returns. Only
// one of them may win. Then Check follows. If Prove returns nil, the register has one of these
// values. After an error it may have one, too.
func Prove(ctx context.Context, r Register, version string, next func() []byte) error {
	errs := make([]error, numRacingWriters)
	var all sync.WaitGroup
	for i := range errs {
		value := next()
		all.Go(func() { errs[i] = r.Swap(ctx, version, value) })
	}
	all.Wait()
	won := 0
	for _, err := range errs {
		if err == nil {
			won++
		}
	}
	switch {
	case won == 0:
		return errs[0]
	case won > 1:
		return fmt.Errorf("%w (%d writers replaced the same version)", ErrUnsafe, won)
	}
	return Check(ctx, r)
}

// Check tests whether a register compares the version before it replaces its value, which must
// exist.
//
// It tries to replace the value by itself, once as if there were none and once with a wrong
// version. A sound register refuses both and is not changed, so Check may be called at any time.
// The register must still answer afterwards, because an unreachable one fails both swaps too.
func Check(ctx context.Context, r Register) error {
	value, version, err := r.Load(ctx)
	if err != nil {
		return err
	}
	if version == "" {
		return fmt.Errorf("%w (it has lost what was written)", ErrUnsafe)
	}
	for _, wrong := range []string{"", wrongVersion(version)} {
		if r.Swap(ctx, wrong, value) == nil {
			return fmt.Errorf("%w (the version was %q, and it took %q for it)", ErrUnsafe, version, wrong)
		}
	}
	_, _, err = r.Load(ctx)
	return err
}

// wrongVersion returns a version that looks like v and is not v. It is not 0 either, which to some
// stores means any version.
func wrongVersion(v string) string {
	i := strings.LastIndexFunc(v, func(c rune) bool {
		return '0' <= c && c <= '9' || 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z'
	})
	switch {
	case i < 0:
		return v + "1"
	case v[i] == '1':
		return v[:i] + "2" + v[i+1:]
	}
	return v[:i] + "1" + v[i+1:]
}
