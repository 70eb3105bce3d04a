package celltest

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/recipes"
)

// The error that ends Observe, ObserveTree or Group.Watch comes with the last state, even if the loop
// has changed its copy of that state.
func TestLoopEndsWithLastState(t *testing.T) {
	// Each loop passes the contents of the only file or member to turn.
	loops := map[string]func(t *testing.T, c *chubby.Client, turn func([]byte, error)){
		"Observe": func(t *testing.T, c *chubby.Client, turn func([]byte, error)) {
			for file, err := range c.Observe(t.Context(), "/group/a") {
				turn(file.Data, err)
			}
		},
		"ObserveTree": func(t *testing.T, c *chubby.Client, turn func([]byte, error)) {
			for tree, err := range c.ObserveTree(t.Context(), "/group") {
				file, _ := tree.Get("/group/a")
				turn(file.Data, err)
			}
		},
		"Group.Watch": func(t *testing.T, c *chubby.Client, turn func([]byte, error)) {
			for members, err := range valueOrPanic(recipes.NewGroup(c, "/group")).Watch(t.Context()) {
				turn(append(members, recipes.Member{})[0].Metadata, err)
			}
		},
	}
	for name, loop := range loops {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cell := chubbytest.NewCell(t, 1)
				client := cell.Dial()
				noErr(t, errOf(cell.Node(0).Create(t.Context(), "/group/a", []byte("value"), chubby.CreateOptions{Ephemeral: true})))
				time.AfterFunc(time.Second, func() { _ = client.Close() })
				var errs []error
				loop(t, client, func(data []byte, err error) {
					if errs = append(errs, err); string(data) != "value" {
						t.Errorf("got %q with the error %v; want the value", data, err)
					}
					clear(data)
				})
				if len(errs) != 2 || errs[0] != nil || !errors.Is(errs[1], chubby.ErrClosed) {
					t.Errorf("the turns had the errors %v; want nil, and then ErrClosed", errs)
				}
			})
		})
	}
}
