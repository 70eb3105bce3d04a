package hook

import "testing"

// Given a struct and a type T, the test helper Part returns the struct's unexported field of type
// T.
func TestPartFindsFieldByType(t *testing.T) {
	// Part also searches nested structs, and panics if no field has the type.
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
