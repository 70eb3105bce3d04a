package elections_test

import (
	"errors"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/recipes"
)

// A node that is opened again within the same millisecond gives out larger tokens.
func TestTokensGrowAcrossQuickRestart(t *testing.T) {
	for name, o := range map[string]chubby.Options{
		"no options":              {},
		"Peers names only itself": {ID: "a", Listen: "a:1", Peers: map[string]string{"a": "a:1"}},
	} {
		bubble(t, name, func(t *testing.T) {
			var last chubby.Sequencer
			for i := range 3 {
				if o.Listen != "" {
					o.Network = memnet.New().Host("a")
				}
				node, err := chubby.Open(o)
				must(t, err)
				l, err := node.Lock(t.Context(), path)
				must(t, errors.Join(err, node.Close()))
				if i > 0 && l.Sequencer().Compare(last) <= 0 {
					t.Errorf("token %v follows %v", l.Sequencer(), last)
				}
				last = l.Sequencer()
			}
		})
	}
}

// No holder has the methods of a context, which code from etcd would take for a timely signal to stop.
func TestLateSignalsAreNotNamedDoneOrErr(t *testing.T) {
	for _, holder := range []any{new(chubby.Session), new(recipes.Membership), new(chubby.Lock), new(chubby.Leadership)} {
		_, hasDone := holder.(interface{ Done() <-chan struct{} })
		_, hasErr := holder.(interface{ Err() error })
		if hasDone || hasErr {
			t.Errorf("%T has Done: %t, and Err: %t", holder, hasDone, hasErr)
		}
	}
}
