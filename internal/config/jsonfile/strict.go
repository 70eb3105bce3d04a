package jsonfile

import (
	"bytes"
	"fmt"
)

// strict returns text with blanks for comments, and for commas that nothing follows in their list. All else stays in its place,
// so that errors name the line and column of the file.
func strict(text []byte) ([]byte, error) {
	plain := bytes.Clone(text)
	comma := -1 // the last byte that counts is this comma
	for i := 0; i < len(plain); {
		switch c := plain[i]; {
		case c == '"':
			comma = -1
			i = quoted(plain, i)
		case c == '/':
			n, err := comment(plain[i:])
			if err != nil {
				return nil, fmt.Errorf("%s: %w", place(text, i), err)
			}
			blank(plain[i : i+n])
			i += max(n, 1)
		case c == ' ', c == '\t', c == '\r', c == '\n':
			i++
		default:
			if (c == ']' || c == '}') && comma >= 0 && !opens(plain[:comma]) {
				plain[comma] = ' '
			}
			comma = -1
			if c == ',' {
				comma = i
			}
			i++
		}
	}
	return plain, nil
}

// quoted returns where the string that begins at i is over, the end of the text if it never is.
func quoted(text []byte, i int) int {
	for i++; i < len(text); i++ {
		switch text[i] {
		case '\\':
			i++
		case '"':
			return i + 1
		}
	}
	return len(text)
}

// comment returns the length of the comment at the beginning of text, 0 if it is a slash of something else.
func comment(text []byte) (int, error) {
	switch {
	case bytes.HasPrefix(text, []byte("//")):
		if n := bytes.IndexAny(text, "\r\n"); n >= 0 {
			return n, nil
		}
		return len(text), nil
	case bytes.HasPrefix(text, []byte("/*")):
		n := bytes.Index(text[2:], []byte("*/"))
		if n < 0 {
			return 0, fmt.Errorf("a comment begins that never ends")
		}
		return n + 4, nil
	default:
		return 0, nil
	}
}

func blank(b []byte) {
	for i, c := range b {
		if c != '\n' && c != '\r' {
			b[i] = ' '
		}
	}
}

// opens reports whether text ends with a bracket or comma: a comma behind that is a fault, not a habit.
func opens(text []byte) bool {
	text = bytes.TrimRight(text, " \t\r\n")
	return len(text) == 0 || bytes.IndexByte([]byte("[{,:"), text[len(text)-1]) >= 0
}
