package twins

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// register is a witness that is as far away as the nodes.
type register struct {
	distance time.Duration

	mu      sync.Mutex
	value   []byte
	version string
}

func (r *register) Load(context.Context) ([]byte, string, error) {
	time.Sleep(r.distance)
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.value), r.version, nil
}

func (r *register) Swap(_ context.Context, version string, value []byte) error {
	time.Sleep(r.distance)
	r.mu.Lock()
	defer r.mu.Unlock()
	if version != r.version {
		return errors.New("the register has another version")
	}
	r.value, r.version = slices.Clone(value), version+"+"
	return nil
}
