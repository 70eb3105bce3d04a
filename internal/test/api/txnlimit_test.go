package api

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// A Txn may read 1 MiB, and the error for more names that limit.
func TestTxnErrorNamesReadLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		if _, err := cell.Leader().Set(t.Context(), "/a", make([]byte, 128<<10)); err != nil {
			t.Fatal(err)
		}
		reads := slices.Repeat([]chubby.Op{chubby.OpGet("/a")}, 9)
		for _, client := range []*chubby.Client{cell.Leader().Client, cell.Dial()} {
			if _, err := client.Txn(t.Context(), chubby.Txn{Then: reads[:8]}); err != nil {
				t.Error(err)
			}
			_, err := client.Txn(t.Context(), chubby.Txn{Then: reads})
			if !errors.Is(err, chubby.ErrBadOptions) || !strings.Contains(err.Error(), "1 MiB") {
				t.Errorf("got %v, want ErrBadOptions with the limit", err)
			}
		}
	})
}
