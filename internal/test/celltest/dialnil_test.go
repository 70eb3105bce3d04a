package celltest

import (
	"context"
	"errors"
	"io"
	"reflect"
	"testing"
	"testing/synctest"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// Each call of a remote client returns ErrBadOptions for a nil context, as a node's call does.
func TestRemoteCallsRefuseNilContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cell := chubbytest.NewCell(t, 1)
		cell.Leader()
		for _, cacheBytes := range []int64{0, 1 << 20} {
			client := cell.DialWith(func(o *chubby.DialOptions) { o.CacheBytes = cacheBytes })
			lead, err := client.Campaign(t.Context(), "/lead", nil)
			if err != nil {
				t.Fatal(err)
			}
			handle, err := client.OpenHandle(t.Context(), "/lead", chubby.HandleOptions{Write: true})
			if err != nil {
				t.Fatal(err)
			}
			for _, receiver := range []any{client, lead, lead.Session(), handle} {
				v := reflect.ValueOf(receiver)
				for i := range v.NumMethod() {
					name, f := v.Type().Method(i).Name, v.Method(i)
					hasContext := f.Type().NumIn() > 0 && f.Type().In(0) == reflect.TypeFor[context.Context]()
					if !hasContext || name == "States" { // States yields no errors.
						continue
					}
					text := "x"
					if name == "ParseHandle" {
						text = handle.String()
					}
					if err := callWithNilContext(f, text, io.Discard, lead.Sequencer()); !errors.Is(err, chubby.ErrBadOptions) {
						t.Errorf("%T.%s with CacheBytes %d: got %v, want ErrBadOptions", receiver, name, cacheBytes, err)
					}
				}
			}
			client.Close()
		}
	})
}

// callWithNilContext returns the error of f, or of the loop that f returns. Each argument is the
// sample of its type, or else zero.
func callWithNilContext(f reflect.Value, samples ...any) error {
	args := make([]reflect.Value, f.Type().NumIn())
	for i := range args {
		args[i] = reflect.Zero(f.Type().In(i))
		for _, s := range samples {
			if reflect.TypeOf(s).AssignableTo(f.Type().In(i)) {
				args[i] = reflect.ValueOf(s)
			}
		}
	}
	if f.Type().IsVariadic() {
		args = args[:len(args)-1]
	}
	out := f.Call(args)
	last := out[len(out)-1]
	if last.Kind() == reflect.Func {
		for _, err := range last.Seq2() {
			last = err
		}
	}
	err, _ := last.Interface().(error)
	return err
}
