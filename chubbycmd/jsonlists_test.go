package chubbycmd

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/test/poorlink"
)

// Empty lists in JSON are [] and not null, so that jq can iterate over them, also during an outage.
func TestEmptyJSONListsAreNotNull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDistantCell(t, time.Millisecond, time.Second)
		check := func(line string, code int, list string) {
			if out := d.expect(line+" --json", code, list); strings.Contains(out, "null") {
				t.Errorf("chubby %s: %s", line, out)
			}
		}
		check("status", exitDone, `"findings":[`)
		check("leader /job --candidates", exitNo, `"candidates":[]`)
		d.net.SetLink("a", poorlink.Link{Down: true})
		check("status", exitNo, `"members":[]`)
		check("doctor", exitNo, `"members":[]`)
	})
}
