package redisfence

import (
	"flag"
	"os"
	"reflect"
	"testing"
	"time"
)

var makeRoster = flag.String("make-roster", "", "write the value of testdata/roster.json to this `file`")

// TestMakeGoldenRoster writes a roster that has each kind of entry.
func TestMakeGoldenRoster(t *testing.T) {
	if *makeRoster == "" {
		t.Skip("testdata/README.md says how to run this generator")
	}
	v := parseView([]any{sampleInfo, ""})
	v.server, v.offset = "golden", 800
	r := roster{}.enter(v, nil)
	v.now, v.offset, v.replicas = noon+time.Second, 900, map[string]int64{"ip=10.0.0.2,port=6379": 700}
	r = r.enter(v, nil)
	v.now, v.offset = noon+2*time.Second, 1000
	if err := os.WriteFile(*makeRoster, []byte(r.enter(v, nil).encode()), 0o644); err != nil {
		t.Fatal(err)
	}
}

// A new process continues from the roster that a released guard has stored, and stores it in the same bytes.
func TestGoldenRosterIsReadWhole(t *testing.T) {
	stored, err := os.ReadFile("testdata/roster.json")
	if err != nil {
		t.Fatal(err)
	}
	const address = "ip=10.0.0.2,port=6379"
	want := roster{
		Server: "golden", Departures: 2, Time: noon + 2*time.Second, Offsets: [2]int64{900, 1000},
		Replicas: absences{address: noon + time.Second, address + "+": noon + time.Second, unseen: noon, anyone: 0},
	}
	got := updateRoster(&view{
		server: want.Server, now: want.Time + time.Second/2, offset: 1100, departures: want.Departures,
		replicas: map[string]int64{address: 700}, stored: string(stored), hasKey: true,
	}, nil)
	if !reflect.DeepEqual(got, want) || got.encode() != string(stored) {
		t.Errorf("got %+v, encoded as %s; want %+v, encoded as %s", got, got.encode(), want, stored)
	}
}
