package celltest

import (
	"log/slog"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/node/member"
)

// Open logs a warning if the linked version of hashicorp/raft lacks private fields that chubby
// uses, and names each missing field.
func TestOpenWarnsOfMissingRaftFields(t *testing.T) {
	// The test is not parallel, because LinkRaft affects every node in the process.
	warning := regexp.MustCompile(`level=WARN msg="unsupported version of hashicorp/raft" .*missing=(\S+)`)
	for _, c := range []struct {
		name string
		link func() (restore func())
		want string
	}{
		{"the version in go.mod", member.LinkRaft[raft.Raft], ""},
		{"no field", member.LinkRaft[struct{}], "conf,confReloadMu,ShutdownCh"},
		{"another type", member.LinkRaft[struct {
			conf         atomic.Pointer[raft.Config]
			confReloadMu sync.Mutex
			applyCh      chan *struct {
				raft.ApplyFuture
				ShutdownCh chan struct{}
			}
		}], "conf"},
		{"other futures", member.LinkRaft[struct {
			conf         atomic.Value
			confReloadMu sync.Mutex
			applyCh      chan *struct{ raft.ApplyFuture }
		}], "ShutdownCh"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Cleanup(c.link())
			var log strings.Builder
			synctest.Test(t, func(t *testing.T) {
				logger := slog.New(slog.NewTextHandler(&log, nil))
				chubbytest.NewCell(t, 1, func(o *chubby.Options) { o.Logger = logger }).Leader()
			})
			var got []string
			for _, m := range warning.FindAllStringSubmatch(log.String(), -1) {
				got = append(got, m[1])
			}
			if strings.Join(got, " and ") != c.want {
				t.Errorf("warnings name %q, want %q; the log:\n%s", got, c.want, &log)
			}
		})
	}
}
