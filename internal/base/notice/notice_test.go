package notice

import (
	"errors"
	"log/slog"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// play checks a Condition once a second for the given duration, and returns the times at which the
// Condition asked for a log line.
func play(s *Condition, from time.Time, lasts time.Duration) (told []time.Duration) {
	for d := 2 * time.Second; d <= lasts; d += time.Second {
		if s.Lasts(from.Add(d), d) {
			told = append(told, d)
		}
	}
	return told
}

// A node logs a persistent problem at once, after a minute, after ten minutes and then hourly, and
// logs the recovery once.
func TestLastingStateIsLoggedAtGrowingIntervals(t *testing.T) {
	var s Condition
	if s.Ends() {
		t.Error("what never began has ended")
	}
	want := []time.Duration{2 * time.Second, time.Minute, 10 * time.Minute, time.Hour, 2 * time.Hour, 3 * time.Hour}
	start := time.Now()
	for range 2 {
		if got := play(&s, start, 4*time.Hour-time.Second); !reflect.DeepEqual(got, want) {
			t.Errorf("told at %v, want %v", got, want)
		}
		if !s.Ends() || s.Ends() {
			t.Error("its end is told once")
		}
		start = start.Add(4 * time.Hour)
	}
	// If a problem is first noticed late, its age determines when it is logged next.
	if !s.Lasts(start, 25*time.Minute) || s.Lasts(start, 59*time.Minute) || !s.Lasts(start, time.Hour) {
		t.Error("found after 25 minutes it is told at once, and then after an hour")
	}
}

// When a problem keeps appearing and disappearing, a node logs the problem and its recovery only
// about once a minute.
func TestFlappingStateIsLoggedOncePerMinute(t *testing.T) {
	var s Condition
	start := time.Now()
	begins, ends := 0, 0
	for at := time.Duration(0); at < time.Hour; at += 5 * time.Second {
		if s.Lasts(start.Add(at), 2*time.Second) {
			begins++
		}
		if s.Ends() {
			ends++
		}
	}
	if begins != ends || begins < 60 || begins > 60+budgetBurst {
		t.Errorf("%d begins and %d ends in an hour, want about 60 of each", begins, ends)
	}
	// The rate limit suppresses the last occurrence at first, but the problem is logged a minute
	// later because it persists.
	s.Lasts(start.Add(time.Hour), 0)
	s.Ends()
	if s.Lasts(start.Add(time.Hour+time.Second), 0) || !s.Lasts(start.Add(time.Hour+time.Minute), time.Minute) {
		t.Error("the last one was not told, or too early")
	}
}

// The log rate limiter allows one message per minute on average, plus a small burst.
func TestLogRateLimitAllowsOnePerMinutePlusBurst(t *testing.T) {
	for seed := range uint64(20) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		var b Budget
		now := time.Now()
		var taken []time.Time
		for range 2000 {
			if b.Take(now) {
				taken = append(taken, now)
			} else if rnd.IntN(2) == 0 {
				if now = now.Add(time.Minute); !b.Take(now) {
					t.Fatalf("seed %d: refused after a minute", seed)
				}
				taken = append(taken, now)
			}
			now = now.Add(time.Duration(rnd.Int64N(int64(40 * time.Second))))
		}
		for i, from := range taken {
			n := 0
			for _, at := range taken[i:] {
				if at.Sub(from) < time.Hour {
					n++
				}
			}
			if n > 60+budgetBurst {
				t.Fatalf("seed %d: %d within an hour", seed, n)
			}
		}
	}
}

// The rate-limited logger drops repeated messages and later logs how many it dropped.
func TestLimitSuppressesRepeatedLogLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		plain := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		}}))
		log := NewLimit(plain).With("node", "a")
		want := func(what string, lines ...string) {
			t.Helper()
			if got := strings.Split(strings.TrimSuffix(out.String(), "\n"), "\n"); !reflect.DeepEqual(got, lines) {
				t.Errorf("%s:\n%s\nwant:\n%s", what, strings.Join(got, "\n"), strings.Join(lines, "\n"))
			}
			out.Reset()
		}
		for i := range 100 {
			log.Warn("no stream", "peer", "b", "err", errors.New("refused"), "try", i)
			time.Sleep(100 * time.Millisecond)
		}
		log.Warn("no stream", "peer", "c")
		log.Info("no stream", "peer", "b")
		log.With("peer", "d").Info("another")
		want("10 s", `level=WARN msg="no stream" node=a peer=b err=refused try=0`, `level=WARN msg="no stream" node=a peer=c`,
			`level=INFO msg="no stream" node=a peer=b`, `level=INFO msg=another node=a peer=d`)
		time.Sleep(time.Minute)
		log.Warn("no stream", "peer", "b")
		log.Warn("no stream", "peer", "c")
		want("a minute later", `level=WARN msg="no stream" node=a peer=b suppressed=99`, `level=WARN msg="no stream" node=a peer=c`)
		// Debug messages and messages marked Unlimited are never dropped.
		for range 3 {
			log.Debug("detail")
			Unlimited(log).Warn("leader")
		}
		want("what is not limited", `level=DEBUG msg=detail node=a`, `level=WARN msg=leader node=a`, `level=DEBUG msg=detail node=a`,
			`level=WARN msg=leader node=a`, `level=DEBUG msg=detail node=a`, `level=WARN msg=leader node=a`)
		if Unlimited(plain) != plain {
			t.Error("a logger without limit is another one")
		}
		// When a thousand sessions expire at once, only ten lines are logged. The next line reports
		// how many were suppressed.
		for i := range 1000 {
			log.Warn("session expired", "name", strings.Repeat("x", i))
		}
		if n := strings.Count(out.String(), "\n"); n != limitSubjects {
			t.Errorf("%d lines", n)
		}
		time.Sleep(time.Minute)
		out.Reset()
		log.Warn("session expired", "name", "y")
		want("after a flood", `level=WARN msg="session expired" node=a name=y suppressed=990`)
	})
}
