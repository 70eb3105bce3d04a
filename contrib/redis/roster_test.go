package redisfence

import (
	"maps"
	"reflect"
	"testing"
	"time"
)

const noon = 12 * time.Hour

// A view has the replicas that have reported an offset, also if a proxy gives them one address.
func TestParseView(t *testing.T) {
	got := parseView([]any{sampleInfo, "{}"})
	want := &view{server: "abc", now: noon, offset: 900, connected: 4, departures: 2, stored: "{}", hasKey: true,
		replicas: map[string]int64{"ip=10.0.0.2,port=6379": 900, "ip=10.0.0.2,port=6379+": 800}}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

const sampleInfo = "# Replication\r\nconnected_slaves:4\r\n" +
	"slave0:ip=10.0.0.2,port=6379,state=online,offset=900,lag=0\r\n" +
	"slave1:ip=10.0.0.2,port=6379,state=online,offset=800,lag=0\r\n" +
	"slave2:ip=10.0.0.3,port=6379,state=online,offset=0,lag=0\r\n" +
	"slave3:ip=10.0.0.4,port=6379,state=wait_bgsave,offset=0,lag=0\r\n" +
	"master_replid:abc\r\nmaster_repl_offset:900\r\ncluster_enabled:0\r\n" +
	"sync_full:4\r\nsync_partial_ok:2\r\nserver_time_usec:43200000000\r\n"

// A replica joins the roster when it keeps up, and leaves only when the absence that was excused still lasts.
func TestRosterEntersView(t *testing.T) {
	type offsets = map[string]int64
	const soon, later, earlier = noon + time.Second/2, noon + 3*time.Second, noon - time.Hour
	for name, c := range map[string]struct {
		view          view
		excused, want absences
	}{
		"one comes":           {view: view{now: soon, replicas: offsets{"a": 100, "c": 100}}, want: absences{"a": 0, "b": noon, "c": 0}},
		"one comes and lags":  {view: view{now: soon, replicas: offsets{"a": 100, "c": 99}}, want: absences{"a": 0, "b": noon}},
		"one leaves":          {view: view{now: soon, departures: 1}, want: absences{"a": soon, "b": noon}},
		"one falls behind":    {view: view{now: later, replicas: offsets{"a": 199, "b": 200}}, want: absences{"a": later, "b": 0}},
		"all fall behind":     {view: view{now: later, replicas: offsets{"a": 199}}, want: absences{"a": later, "b": noon, anyone: 0}},
		"one flaps":           {view: view{now: soon, departures: 1, replicas: offsets{"a": 100}}, want: absences{"a": 0, "b": noon}},
		"one left in a pause": {view: view{now: later, departures: 1, replicas: offsets{"a": 200}}, want: absences{"a": 0, "b": noon, unseen: later}},
		"the clock goes back": {view: view{now: earlier, departures: 1, replicas: offsets{"a": 200}}, want: absences{"a": 0, "b": noon, unseen: earlier}},
		"one is excused":      {view: view{now: soon, replicas: offsets{"a": 100}}, excused: absences{"b": noon}, want: absences{"a": 0}},
		"the excused returns": {view: view{now: soon, replicas: offsets{"a": 100, "b": 100}}, excused: absences{"b": noon}, want: absences{"a": 0, "b": 0}},
		"the excuse is old":   {view: view{now: soon}, excused: absences{"a": earlier, "b": earlier}, want: absences{"a": soon, "b": noon}},
		"a promotion":         {view: view{server: "new", now: soon}, excused: absences{"b": noon}, want: absences{"a": soon, "b": soon}},
	} {
		t.Run(name, func(t *testing.T) {
			r := roster{Replicas: absences{"a": 0, "b": noon}, Time: noon, Offsets: [2]int64{100, 200}}
			if got := r.enter(&c.view, c.excused).Replicas; !maps.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}

// A primary that was cut off still waits when Redis drops its replicas, unless one of them keeps up again.
func TestRosterOutlastsPartition(t *testing.T) {
	const later = noon + time.Second/2
	r := roster{Replicas: absences{anyone: 0}, Time: noon, Offsets: [2]int64{100, 200}}
	if got := r.enter(&view{now: later, departures: 2}, nil).Replicas; !maps.Equal(got, absences{anyone: later}) {
		t.Errorf("without replicas, got %v", got)
	}
	if got := r.enter(&view{now: later, replicas: map[string]int64{"a": 200}}, nil).Replicas; !maps.Equal(got, absences{"a": 0}) {
		t.Errorf("with a replica, got %v", got)
	}
}

// Programs of different releases share the stored roster, so its format must stay.
func TestRosterKeepsFormat(t *testing.T) {
	const stored = `{"Server":"format","Replicas":{"ip=10.0.0.2,port=6379":0,"unseen":43200000000000},"Departures":1,"Time":43200000000000,"Offsets":[100,200]}`
	v := &view{server: "format", now: noon, departures: 1, replicas: map[string]int64{"ip=10.0.0.2,port=6379": 100}, stored: stored}
	if got := updateRoster(v, nil).encode(); got != stored {
		t.Errorf("got %s, want %s", got, stored)
	}
}

// Whatever INFO and the roster's key contain, a replica that has each write is on the roster.
func FuzzUpdateRoster(f *testing.F) {
	f.Add(sampleInfo, `{"Server":"abc","Replicas":{"unseen":1},"Departures":1,"Time":1,"Offsets":[100,200]}`)
	f.Add(sampleInfo, `{"Replicas":null,"Offsets":"text"}`)
	f.Fuzz(func(t *testing.T, info, stored string) {
		v := parseView([]any{info, stored})
		clear(rosters.byServer)
		r := updateRoster(v, nil)
		for address, offset := range v.replicas {
			if since, isListed := r.Replicas[address]; offset >= r.Offsets[0] && address != anyone && (!isListed || since != 0) {
				t.Errorf("%+v lacks the replica %q", r, address)
			}
		}
	})
}
