// Package jsonfile reads small, hand-written JSON configuration files into a struct. It accepts comments, trailing commas, UTF-8 or
// UTF-16 with or without a byte-order mark, the line ends of any system, names in any letter case, and numbers in quotes.
//
// The result is the same as for the strict JSON form of the file. An error says where the problem is: the line and column of a syntax
// error, the lines of a name that occurs twice, or the name whose value has the wrong type. The package keeps no state between calls.
package jsonfile

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Max is how many bytes a file may have.
const Max = 64 << 10

// Read parses a file into a struct, see Parse.
func Read(name string, into any) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, Max+1))
	if err != nil {
		return err
	}
	return Parse(b, into)
}

// Parse fills the struct that into points to. Its fields have json tags with their names and nothing else. What the file does not
// name stays as it is; what the struct does not have is an error. Errors tell all that is wrong, unless the syntax is.
func Parse(b []byte, into any) error {
	if len(b) > Max {
		return fmt.Errorf("more than %d bytes", Max)
	}
	text, valid := Decode(b)
	if len(text) > Max {
		return fmt.Errorf("more than %d bytes in UTF-8", Max)
	}
	if len(bytes.TrimSpace(text)) == 0 {
		return errors.New("the file is empty")
	}
	plain, err := strict(text)
	if err == nil {
		err = syntax(plain)
	}
	if err != nil {
		if !valid {
			err = fmt.Errorf("%w; the file is not all UTF-8: save it as that", err)
		}
		return err
	}
	return fill(plain, reflect.ValueOf(into).Elem())
}

// syntax says where text is no JSON.
func syntax(text []byte) error {
	err := json.Unmarshal(text, new(json.RawMessage))
	var at *json.SyntaxError
	if !errors.As(err, &at) {
		return err
	}
	// The offset is behind the byte at fault, which may be the first of several of a character.
	i := max(0, int(at.Offset)-1)
	if at.Offset >= int64(len(text)) && strings.Contains(err.Error(), "unexpected end") {
		return errors.New("it ends in the middle: a bracket, brace or quote is not closed")
	}
	what := err.Error()
	if r, n := utf8.DecodeRune(text[i:]); n > 1 {
		_, rest, _ := strings.Cut(what, "' ")
		what = fmt.Sprintf("invalid character %q %s", r, rest)
	}
	return fmt.Errorf("%s: %s", place(text, i), what)
}

// place names a byte by its line and the character in it.
func place(text []byte, i int) string {
	start := bytes.LastIndexByte(text[:i], '\n') + 1
	return fmt.Sprintf("line %d, column %d", line(text, i), 1+utf8.RuneCount(text[start:i]))
}

func line(text []byte, i int) int { return 1 + bytes.Count(text[:i], []byte("\n")) }

// substitute takes the place of a byte that is no UTF-8: it may stand in a comment, whose words mean nothing here, and not in a
// string, where another name would come of it.
const substitute = 0x1a

// Decode gives a file's text as UTF-8 without a byte-order mark, and reports whether all of it was text. Places in UTF-8 files stay
// the same. A file that is not JSON must begin with ASCII too.
func Decode(b []byte) (text []byte, valid bool) {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(b, []byte("\xef\xbb\xbf")):
		b = b[3:]
	case bytes.HasPrefix(b, []byte("\xff\xfe")):
		order, b = binary.LittleEndian, b[2:]
	case bytes.HasPrefix(b, []byte("\xfe\xff")):
		order, b = binary.BigEndian, b[2:]
	case len(b) > 1 && b[0] != 0 && b[1] == 0: // the first letter is ASCII, which tells the order without a mark
		order = binary.LittleEndian
	case len(b) > 1 && b[0] == 0 && b[1] != 0:
		order = binary.BigEndian
	}
	if order != nil {
		units := make([]uint16, len(b)/2)
		for i := range units {
			units[i] = order.Uint16(b[2*i:])
		}
		return []byte(string(utf16.Decode(units))), len(b)%2 == 0
	}
	if utf8.Valid(b) {
		return b, true
	}
	for len(b) > 0 {
		_, n := utf8.DecodeRune(b)
		if n == 1 && b[0] >= utf8.RuneSelf {
			text = append(text, substitute)
		} else {
			text = append(text, b[:n]...)
		}
		b = b[n:]
	}
	return text, false
}

func fill(text []byte, into reflect.Value) error {
	d := json.NewDecoder(bytes.NewReader(text))
	if t, _ := d.Token(); t != json.Delim('{') {
		return fmt.Errorf("%s where names in braces, { and }, belong", brief(text))
	}
	var errs []error
	seen := make(map[string]int) // name to line
	for d.More() {
		t, err := d.Token()
		if err != nil {
			return err
		}
		typed, at := t.(string), line(text, int(d.InputOffset()))
		var value json.RawMessage
		if err := d.Decode(&value); err != nil {
			return err
		}
		name, field := find(into, typed)
		if !field.IsValid() {
			errs = append(errs, fmt.Errorf("line %d: there is no %q; the names are %s", at, typed, strings.Join(Names(into.Interface()), ", ")))
			continue
		}
		if first, ok := seen[name]; ok {
			errs = append(errs, fmt.Errorf("line %d: %s is there already, in line %d; leave one of them", at, typed, first))
			continue
		}
		seen[name] = at
		if json.Unmarshal(value, field.Addr().Interface()) != nil && !loose(value, field) {
			errs = append(errs, fmt.Errorf("line %d: %s: %s where %s belongs", at, name, brief(value), wanted(field.Type())))
		}
	}
	return errors.Join(errs...)
}

// Names gives the names that a file may have for a struct.
func Names(config any) (names []string) {
	t := reflect.TypeOf(config)
	for i := range t.NumField() {
		names = append(names, t.Field(i).Tag.Get("json"))
	}
	return names
}

// find gives the field that a name means, in whatever case it is typed.
func find(s reflect.Value, typed string) (name string, field reflect.Value) {
	for i, name := range Names(s.Interface()) {
		if strings.EqualFold(name, strings.TrimSpace(typed)) {
			return name, s.Field(i)
		}
	}
	return "", reflect.Value{}
}

// loose fills a field from a value of another type than the field's, if that can mean one thing only: a whole number that is written
// as "13", 13.0 or 1e6, a truth as "true", a text as 13. "1.000" and "1,000" are a thousand to some and one to others.
func loose(value []byte, field reflect.Value) bool {
	var typed string
	quoted := json.Unmarshal(value, &typed) == nil
	switch typed = strings.TrimSpace(typed); field.Kind() {
	case reflect.Int, reflect.Int64:
		n, err := strconv.ParseInt(typed, 10, 64)
		if !quoted {
			var f float64
			if err = json.Unmarshal(value, &f); f != math.Trunc(f) || math.Abs(f) > 1<<53 { // above, it may be another number's neighbour
				return false
			}
			n = int64(f)
		}
		if err != nil || field.OverflowInt(n) {
			return false
		}
		field.SetInt(n)
	case reflect.Bool:
		if typed = strings.ToLower(typed); typed != "true" && typed != "false" {
			return false
		}
		field.SetBool(typed == "true")
	case reflect.String:
		var n json.Number
		if json.Unmarshal(value, &n) != nil {
			return false
		}
		field.SetString(n.String())
	default:
		return false
	}
	return true
}

// brief gives the beginning of a value as it was typed.
func brief(value []byte) string {
	var short bytes.Buffer
	_ = json.Compact(&short, value) // it is JSON: that was looked at first
	b := []rune(short.String())
	if len(b) > 40 {
		return string(b[:40]) + "..."
	}
	return string(b)
}

func wanted(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Slice:
		return "a list of " + strings.TrimPrefix(wanted(t.Elem()), "a ") + "s"
	case reflect.String:
		return "a text"
	case reflect.Bool:
		return "true or false"
	default:
		return "a whole number"
	}
}
