package sqlwitness

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/test/fakesql"
)

// Swap returns an error for a write that PostgreSQL confirms only because the driver has cancelled
// its wait for the synchronous standby.
func TestSwapFailsIfContextEndsBeforeSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := fakesql.New(t)
		server.LacksStandby = true
		r, err := New(server.DB, "orders")
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		for _, version := range []string{"", "V1"} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := r.Swap(ctx, version, []byte("value")); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Swap of the version %q: got %v, want DeadlineExceeded", version, err)
			}
		}
	})
}
