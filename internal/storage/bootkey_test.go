package storage

import (
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// A flipped bit in the key of the boot record reopens no node that may lack acknowledged entries.
func TestFlipInBootKeyIsRefused(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	t.Parallel()
	for name, loseEntries := range map[string]func(*testing.T, *place) *place{
		"marked as lost": func(t *testing.T, p *place) *place {
			if err := p.founded(t).Lose("its directory was rolled back"); err != nil {
				t.Fatal(err)
			}
			return kill(t, p)
		},
		"power failure": func(t *testing.T, p *place) *place {
			p.Sync, p.Boot = SyncNever, "first"
			store1(t, p.founded(t), entries(2, 20, 1))
			killed := kill(t, p)
			killed.Boot = "second"
			return killed
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := loseEntries(t, places(t)["dir"])
			flipKeyBit(t, p, keyBoot, 8*(len(keyBoot)-1)) // This flip leaves bolt's keys in order.
			if text := wantRefusal(t, p); !strings.Contains(text, `"boot" is missing`) {
				t.Errorf("the error must name the record: %s", text)
			}
			var snapped, last uint64
			if err := Salvage(p.Dir, begunAnew(&snapped, &last)); err != nil {
				t.Errorf("Salvage, which the error advises: %v", err)
			}
		})
	}
}
