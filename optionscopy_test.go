package chubby

import (
	"reflect"
	"testing"
)

// Open and Dial take a copy of their options: no slice or map, Operators for example, stays shared
// with the caller.
func TestContractOptionsAreCopied(t *testing.T) {
	checkCopied(t, Options.withDefaults)
	checkCopied(t, DialOptions.withDefaults)
}

func checkCopied[T any](t *testing.T, take func(T) T) {
	for _, f := range reflect.VisibleFields(reflect.TypeFor[T]()) {
		var given T
		field := reflect.ValueOf(&given).Elem().FieldByIndex(f.Index)
		switch f.Type.Kind() {
		case reflect.Slice:
			field.Set(reflect.MakeSlice(f.Type, 1, 1))
		case reflect.Map:
			field.Set(reflect.MakeMap(f.Type))
		default:
			continue
		}
		if reflect.ValueOf(take(given)).FieldByIndex(f.Index).UnsafePointer() == field.UnsafePointer() {
			t.Errorf("%T.%s is not copied", given, f.Name)
		}
	}
}
