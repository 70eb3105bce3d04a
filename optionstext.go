package chubby

import (
	"fmt"
	"log/slog"
	"reflect"
)

// Format prints the fields that are set, for every verb of package fmt. It leaves out the contents
// of Secret and TLS. Package json does not, and fmt cannot call Format for an unexported field.
func (o Options) Format(f fmt.State, _ rune) { fmt.Fprint(f, printableFields(o)) }

// LogValue gives package slog the same fields as Format.
func (o Options) LogValue() slog.Value { return printableFields(o) }

// Format prints the fields that are set, as [Options.Format] does.
func (o DialOptions) Format(f fmt.State, _ rune) { fmt.Fprint(f, printableFields(o)) }

// LogValue gives package slog the same fields as Format.
func (o DialOptions) LogValue() slog.Value { return printableFields(o) }

// printableFields returns the fields of a struct that are not zero. Bytes are hidden. Pointers and
// interfaces give only their type, since they may lead to keys and passwords.
func printableFields(options any) slog.Value {
	var attrs []slog.Attr
	v := reflect.ValueOf(options)
	for _, field := range reflect.VisibleFields(v.Type()) {
		value := v.FieldByIndex(field.Index)
		switch {
		case !field.IsExported() || value.IsZero():
		case field.Type == reflect.TypeFor[[]byte]():
			attrs = append(attrs, slog.String(field.Name, "(hidden)"))
		case value.Kind() == reflect.Pointer || value.Kind() == reflect.Interface:
			attrs = append(attrs, slog.String(field.Name, fmt.Sprintf("%T", value.Interface())))
		case value.Kind() == reflect.Struct:
			attrs = append(attrs, slog.Attr{Key: field.Name, Value: printableFields(value.Interface())})
		default:
			attrs = append(attrs, slog.Any(field.Name, value.Interface()))
		}
	}
	return slog.GroupValue(attrs...)
}
