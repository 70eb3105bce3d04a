package dns

import (
	"context"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// Names that are no longer used are dropped, while a name in use keeps its addresses through a long outage.
func TestOnlyUnusedNamesAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		n := testNames(t, func(_ context.Context, host string) ([]string, error) {
			if host == "db" && time.Since(began) > 0 {
				return nil, &net.DNSError{Err: "server misbehaving", IsTemporary: true}
			}
			return []string{"10.0.0.1"}, nil
		})
		for i := range 2000 {
			if err := n.Refresh(t.Context(), []string{"db:1", fmt.Sprint("pod", i, ":1")}); (err != nil) != (i > 0) {
				t.Fatalf("minute %d: %v", i, err)
			}
			if len(n.lookups) > keptNames+1 {
				t.Fatalf("minute %d: %d names", i, len(n.lookups))
			}
			time.Sleep(time.Minute)
		}
	})
}
