package chubby

import (
	"bytes"
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/cell"
	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// A member's status still parses if it contains unknown fields from a newer release.
func TestParseStatusIgnoresUnknownFields(t *testing.T) {
	want := Status{ID: "n1", Cell: "c", Role: RoleLeader, Members: []Member{{ID: "n1", LastContact: time.Second}}, Settings: map[string]string{"a": "b"}, Time: time.Unix(1, 2).UTC()}
	b, err := json.Marshal(want)
	if err != nil {
		t.Fatal(err)
	}
	newer := append([]byte(`{"Moon":{"Phase":[1,2]},`), b[1:]...)
	for _, text := range [][]byte{b, newer} {
		if got, err := parseStatus(text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v, want %+v", got, err, want)
		}
	}
	// A probe rejects a malformed or oversized status, and the status of another cell.
	for _, text := range []string{"", "null", "{}", "[]", `{"ID":"a"}`, `{"ID":5}`, "HTTP/1.1 400 Bad Request", `{"ID":"a","Cell":"` + strings.Repeat("x", wire.MaxFoundPayload) + `"}`} {
		told := parseProbeAnswers("c", []cell.ProbeResult{{Addr: "a:1", Status: []byte(text)}})
		if p := told[0]; p.Err == nil || !reflect.DeepEqual(p.Status, Status{}) {
			t.Errorf("%.30q: %+v", text, p)
		}
	}
	if p := parseProbeAnswers("other", []cell.ProbeResult{{Status: b}})[0]; !errors.Is(p.Err, ErrWrongCell) || p.Status.ID != "n1" {
		t.Errorf("of another cell: %+v", p)
	}
}

// The parser of the JSON health reports that nodes send does not panic on any input.
func FuzzParseStatus(f *testing.F) {
	// A report that parses must also survive being encoded and parsed again.
	f.Add([]byte(`{"ID":"n1","Cell":"c","Role":"leader","Members":[{"ID":"n1"}],"Settings":{"a":"b"},"Time":"2000-01-01T00:00:00Z"}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := parseStatus(bytes.Clone(b))
		if err != nil {
			return
		}
		text, err := json.Marshal(s)
		if err != nil {
			return // JSON cannot encode some times
		}
		if again, err := parseStatus(text); err != nil || again.ID != s.ID || len(again.Members) != len(s.Members) {
			t.Errorf("%s is read as %+v, %v", text, again, err)
		}
	})
}
