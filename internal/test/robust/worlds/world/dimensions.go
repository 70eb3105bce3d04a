package world

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A dimension is a field of a World, with the values that a seed chooses from.
type dimension struct {
	name    string
	field   any    // a pointer
	choices string // the first is the default, and repeated ones are likelier
}

// dimensions is the table from which worlds are drawn. A change gives the seeds other worlds, so the
// lists of seeds must then be checked again.
func (w *World) dimensions() []dimension {
	return []dimension{
		{"seed", &w.Seed, "0"},
		{"play", &w.Play, "0"},
		{"members", &w.Members, "3 3 3 3 5"},
		{"diskless", &w.Diskless, "false false false true"},
		{"secret", &w.Secret, "false true"},
		{"regional", &w.Regional, "false false false true"},
		{"rtt", &w.RoundTrip, "1ms 1ms 1ms 2ms 10ms 40ms 100ms 250ms"},
		{"far", &w.FarRoundTrip, "0s 0s 0s 0s 0s 70ms 150ms 280ms"},
		{"farhost", &w.FarHost, "2 2 1 0"},
		{"nearhost", &w.NearHost, "0 1 2 2"},
		{"kbit", &w.Kbit, "1000000 1000000 100000 20000 5000 5000"},
		{"kbit0", &w.HostKbit[Leader], "0 0 0 0 0 0 0 0 20000 5000"},
		{"kbit1", &w.HostKbit[Follower], "0 0 0 0 0 0 0 0 20000 5000"},
		{"kbit2", &w.HostKbit[Victim], "0 0 0 0 0 0 0 0 20000 5000"},
		{"kbit5", &w.HostKbit[Remote], "0 0 10000 1000 256"},
		{"queue", &w.Queue, "20ms 100ms 400ms 400ms"},
		{"jitter", &w.Jitter, "0s 400µs"},
		{"loss", &w.LossPerMille, "0 0 0 0 1 10 10 30"},
		{"flush", &w.Flush, "1ms 1ms 1ms 1ms 5ms 30ms 100ms 300ms"},
		{"flush0", &w.HostFlush[Leader], "0s 0s 0s 0s 0s 0s 10ms 80ms"},
		{"flush1", &w.HostFlush[Follower], "0s 0s 0s 0s 0s 0s 10ms 80ms"},
		{"flush2", &w.HostFlush[Victim], "0s 0s 0s 0s 0s 0s 10ms 80ms"},
		{"fault", &w.Fault, "none none none down returns-midway returns-after hole hole"},
		{"hiccup", &w.Hiccup, "false false false true"},
		{"writer", &w.Writer, "0 1 1 5 5"},
		{"writers", &w.Writers, "1 10 40 200"},
		{"bytes", &w.ValueBytes, "16 2000 65536 200000"},
		{"mixed", &w.Mixed, "false false false true"},
		{"length", &w.Length, "2s 2s 5s 15s"},
		{"prober", &w.Prober, "0 1 5 5"},
		{"probe", &w.Probe, "all all all all all get set lock session watch"},
		{"relapses", &w.Relapses, "0 0 0 12"},
	}
}

// Draw returns a seed's world. Each dimension is drawn by itself, so a new one does not change the others.
func Draw(seed int) World {
	w := choose(func(name string, choices []string) string {
		hash := sha256.Sum256(fmt.Append(nil, name, "/", seed))
		return choices[int(binary.BigEndian.Uint16(hash[:]))%len(choices)]
	})
	w.Seed = seed
	return w
}

// Plain returns the world in which every dimension has its default.
func Plain() World {
	return choose(func(_ string, choices []string) string { return choices[0] })
}

func choose(pick func(name string, choices []string) string) (w World) {
	for _, d := range w.dimensions() {
		if err := d.set(pick(d.name, strings.Fields(d.choices))); err != nil {
			panic(fmt.Sprintf("the table has a bad choice for %s: %v", d.name, err))
		}
	}
	return w
}

// With returns w with the changes in text, which has the format of String.
func (w World) With(text string) (World, error) {
	dimensions := w.dimensions()
	for change := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(change, "=")
		i := slices.IndexFunc(dimensions, func(d dimension) bool { return d.name == name })
		if i < 0 {
			return World{}, fmt.Errorf("%s: there is no such dimension", change)
		}
		if err := dimensions[i].set(value); err != nil {
			return World{}, fmt.Errorf("%s: %w", change, err)
		}
	}
	return w, nil
}

// String lists the dimensions that differ from Plain, as in "seed=7 rtt=40ms".
func (w World) String() string {
	var changes []string
	for _, d := range w.dimensions() {
		if value := d.value(); value != strings.Fields(d.choices)[0] {
			changes = append(changes, d.name+"="+value)
		}
	}
	return strings.Join(changes, " ")
}

func (d dimension) value() string { return fmt.Sprint(reflect.ValueOf(d.field).Elem()) }

func (d dimension) set(value string) (err error) {
	switch field := d.field.(type) {
	case *int:
		*field, err = strconv.Atoi(value)
	case *bool:
		*field, err = strconv.ParseBool(value)
	case *time.Duration:
		*field, err = time.ParseDuration(value)
	default: // an enumeration
		choices := strings.Fields(d.choices)
		if !slices.Contains(choices, value) {
			return fmt.Errorf("want one of %v", slices.Compact(choices))
		}
		_, err = fmt.Sscan(value, field)
	}
	return err
}
