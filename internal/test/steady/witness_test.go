package steady

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// register is the store of a witness.
type register struct {
	mu      sync.Mutex
	value   []byte
	version string
	cutOff  string // the ID of a node that cannot reach the store, or ""
}

func (r *register) setCutOff(node string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cutOff = node
}

// witness is one node's connection to the register.
type witness struct {
	*register
	node      string
	roundTrip time.Duration
}

var errCutOff = errors.New("the register is unreachable")

func (w witness) Load(context.Context) ([]byte, string, error) {
	time.Sleep(w.roundTrip)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.cutOff == w.node {
		return nil, "", errCutOff
	}
	return slices.Clone(w.value), w.version, nil
}

func (w witness) Swap(_ context.Context, version string, value []byte) error {
	time.Sleep(w.roundTrip)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.cutOff == w.node {
		return errCutOff
	}
	if version != w.version {
		return errors.New("the register has another version")
	}
	w.value, w.version = slices.Clone(value), version+"+"
	return nil
}
