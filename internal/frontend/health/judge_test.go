package health

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/chubbygo/chubby"
)

// The health report that the chubby status command prints contains only printable text, even if
// nodes send names that contain terminal escape codes.
func TestReportIsPrintableForAnyResponses(t *testing.T) {
	const seed = 1
	rnd := rand.New(rand.NewPCG(seed, 0))
	pick := func(s ...string) string { return s[rnd.IntN(len(s))] }
	name := func() string {
		return pick("", "a", "b", "c", "\x1b[2J", "x\ny", "\xff", "\u202e", "-r", "'", "--", "/")
	}
	number := func() uint64 { return []uint64{0, 1, 7, 1 << 40, 1<<64 - 1}[rnd.IntN(5)] }
	span := func() time.Duration { return []time.Duration{-1 << 63, -1, 0, 1, time.Minute, 1<<63 - 1}[rnd.IntN(6)] }
	for range 3000 {
		var answers []chubby.Probed
		for range rnd.IntN(6) {
			a := chubby.Probed{Addr: name()}
			if rnd.IntN(4) == 0 {
				a.Err = errors.New(name())
				answers = append(answers, a)
				continue
			}
			a.Status = chubby.Status{
				ID: name(), Cell: name(), CellID: pick("", "", "1", "2"), LeaderID: name(), Waits: name(), Release: name(), Dir: name(),
				Role: chubby.Role(pick("leader", "follower", "stopped", "\x1b")), Term: number(), CommitIndex: number(), AppliedIndex: number(),
				Epoch: number(), Locks: int(number()), LeaderFor: span(), SlowestWrite: span(), DiskFree: int64(number()), LeaderChanges: int(number()),
				Time: time.Unix(int64(number()>>2), 0), LastBackup: time.Unix(int64(number()>>2), 0), CertificateEnds: time.Unix(int64(number()>>2), 0),
				Witness:  chubby.WitnessStatus{Set: rnd.IntN(2) == 0, Votes: rnd.IntN(2) == 0, Holders: []string{name(), name()}[:rnd.IntN(3)], Trouble: name(), Since: time.Unix(int64(number()>>2), 0)},
				Settings: map[string]string{name(): name()}, Fresh: []chubby.FreshNode{{ID: name(), Addr: name(), Waits: name(), In: span()}},
			}
			for range rnd.IntN(5) {
				a.Status.Members = append(a.Status.Members, chubby.Member{ID: name(), Addr: name(), Voter: rnd.IntN(2) == 0, AppliedIndex: number(), LastContact: span()})
			}
			answers = append(answers, a)
		}
		r := Evaluate(answers, View{Now: now, Self: name(), Checks: map[string]error{name(): chubby.ErrCorrupt}})
		text := r.Text() + r.Advice()
		if strings.ContainsFunc(text, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
			t.Fatalf("seed %d: it has what is not to be shown:\n%q\n%+v", seed, text, answers)
		}
		if _, err := json.Marshal(r); err != nil {
			t.Fatal(err)
		}
	}
}

// The health report stays the same when the members' responses are reordered or duplicated.
func TestReportIgnoresOrderAndDuplicates(t *testing.T) {
	f := healthy(5)
	f.lose(refused, time.Minute, 3)
	f.status(1).Release = "v0.2.0"
	want := Evaluate(f.answers, f.view).Text()
	rnd := rand.New(rand.NewPCG(1, 0))
	for range 100 {
		again := append(slices.Clone(f.answers), f.answers[rnd.IntN(3)])
		rnd.Shuffle(len(again), func(i, j int) { again[i], again[j] = again[j], again[i] })
		if got := Evaluate(again, f.view).Text(); got != want {
			t.Fatalf("got\n%s\nwant\n%s", got, want)
		}
	}
}

// The health report lists an unreachable member only once, even if that member is known under two
// addresses.
func TestDownMemberWithOtherAddressCountsOnce(t *testing.T) {
	f := healthy(3)
	f.lose(refused, time.Minute, 2)
	f.answers[2].Addr = "10.0.0.3:8900"
	r := Evaluate(f.answers, f.view)
	if len(r.Findings) != 1 || r.Findings[0].Kind != Silent {
		t.Errorf("%+v", r.Findings)
	}
}

// When two members both claim to be the Raft leader, the health report marks only the member with
// the newer Raft term as the leader.
func TestReportIgnoresDeposedLeader(t *testing.T) {
	f := healthy(3)
	cut := f.status(2)
	cut.Role, cut.LeaderID, cut.Term = chubby.RoleLeader, "web-2", 6
	for _, m := range Evaluate(f.answers, f.view).Members {
		if m.Leader != (m.ID == "web-0") {
			t.Errorf("%s leads: %v", m.ID, m.Leader)
		}
	}
}

// On a new node that does not know the other members yet, the health report says that its view is
// partial.
func TestNewMemberReportsPartialView(t *testing.T) {
	r := Evaluate([]chubby.Probed{{Addr: "web-2:8900", Status: chubby.Status{
		ID: "web-2", Cell: "orders", CellID: "c0ffee", Role: chubby.RoleNonvoter, LeaderID: "web-0", Term: 7,
	}}}, View{Self: "web-2", Now: now})
	// A healthy report could lead an operator to replace the next machine too early.
	if r.State != Partial {
		t.Errorf("the page says\n%s", r.Text())
	}
}

// Quote produces a printable command line that bash splits into the original words.
func TestQuotedWordsSurviveBash(t *testing.T) {
	words := []string{"web-2", "", "a b", "it's", `\`, "$HOME", "*", "\u202e", "a\nb", "é", "\xff1", "~", "#x", "a=b", "-r"}
	line := Quote(words...)
	if Escape(line) != line {
		t.Errorf("%q is not to be shown", line)
	}
	sh, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("there is no bash to ask")
	}
	out, err := exec.Command(sh, "-c", `printf '%s\0' `+line).Output()
	if want := strings.Join(words, "\x00") + "\x00"; err != nil || string(out) != want {
		t.Errorf("the shell takes %s as %q (%v), want %q", line, out, err, want)
	}
}

// The formatting helpers print durations, sizes and lists of names in short form, and escape
// control characters.
func TestFormatsDurationsSizesAndNames(t *testing.T) {
	for _, test := range []struct{ got, want string }{
		{formatDuration(-time.Second), "0 ms"}, {formatDuration(4 * time.Millisecond), "4 ms"}, {formatDuration(59*time.Second + 999*time.Millisecond), "59s"},
		{formatDuration(time.Minute), "1m"}, {formatDuration(252 * time.Second), "4m12s"}, {formatDuration(2 * time.Hour), "2h"}, {formatDuration(76*time.Hour + time.Minute), "3d4h"},
		{formatBytes(0), "0 bytes"}, {formatBytes(1000), "1.0 kB"}, {formatBytes(9_949_000), "9.9 MB"}, {formatBytes(9_960_000), "10 MB"}, {formatBytes(999_600_000), "1.0 GB"}, {formatBytes(1<<63 - 1), "9.2 EB"},
		{joinNames(nil), ""}, {joinNames([]string{"a"}), "a"}, {joinNames([]string{"a", "b"}), "a and b"}, {joinNames([]string{"a", "b", "c"}), "a, b and c"},
	} {
		if test.got != test.want {
			t.Errorf("got %q, want %q", test.got, test.want)
		}
	}
	if got := fmt.Sprint(Escape("a\x1b[31m\nb\xff é")); got != `a\x1b[31m\nb\xff é` {
		t.Errorf("got %s", got)
	}
}
