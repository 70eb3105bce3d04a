package hook

import "testing"

// The reflection helper Part finds a nested unexported struct field by its type, and panics if
// there is no such field.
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
