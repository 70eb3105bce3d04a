package hook

import "testing"

// Tests can use Part to fetch a struct's unexported field by its type, and Part panics if the
// struct has no such field.
func TestPartFindsFieldByType(t *testing.T) {
	type options struct{ hooks *Hooks }
	node := &struct {
		gate *Gate
		o    options
	}{new(Gate), options{new(Hooks)}}
	if got := Part[*Gate](node); got != node.gate {
		t.Errorf("the gate is %p, want %p", got, node.gate)
	}
	if got := Part[*Hooks](node); got != node.o.hooks {
		t.Errorf("the hooks are %p, want %p", got, node.o.hooks)
	}
	defer func() {
		if recover() == nil {
			t.Error("a part that is not there was found")
		}
	}()
	Part[*Disk](node)
}
