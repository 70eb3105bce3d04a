package meter

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

// A request that times out has failed only if the server is too slow, responds to nothing, or loses
// requests.
func TestRequestsTellFailuresFromShortDeadlines(t *testing.T) {
	nothing := func(*Requests) {}
	for _, test := range []struct {
		name    string
		timeout time.Duration
		after   func(*Requests)
		failed  int // of ten
	}{
		{"late responses", time.Second, (*Requests).NoteResponse, 0},
		{"responses after the limit", 3 * time.Second, (*Requests).NoteResponse, 10},
		{"no responses", time.Second, nothing, 8},
		{"some responses and some losses", time.Second, func(r *Requests) { r.NoteResponse(); r.NoteLoss() }, 9},
		{"never sent", time.Microsecond, func(*Requests) { time.Sleep(time.Second) }, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := NewRequests()
			r.Check(3 * time.Second)
			for range 10 {
				ctx, cancel := context.WithTimeout(t.Context(), test.timeout)
				q := r.Begin()
				<-ctx.Done()
				r.End(ctx, q, ctx.Err())
				cancel()
				test.after(r)
			}
			if got := r.Check(0); got != (Outcomes{Failed: test.failed}) || r.TimedOut.Load() != 10 {
				t.Errorf("%s: got %+v and %d timeouts, want %d failed and 10", test.name, got, r.TimedOut.Load(), test.failed)
			}
		})
	}
}

// Check finds one hanging request among others that end, and a cancelled request is no timeout.
func TestRequestsFindOneHangingRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRequests()
		serve := func() (last Outcomes) {
			for range 10 {
				q := r.Begin()
				time.Sleep(time.Second)
				last = r.Check(time.Second)
				r.End(t.Context(), q, nil)
			}
			return last
		}
		hanging := r.Begin()
		if got := serve().Oldest; got != 9*time.Second {
			t.Errorf("the oldest request has the age %v, want 9s", got)
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		r.End(ctx, hanging, ctx.Err())
		if got := serve(); got != (Outcomes{Answered: 1}) || r.TimedOut.Load() != 0 {
			t.Errorf("got %+v and %d timeouts, want only one answered request", got, r.TimedOut.Load())
		}
	})
}

// A refusal by a full queue is neither a response nor a failure, so it cannot hide a stall.
func TestRequestsDoNotJudgeOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRequests()
		r.End(t.Context(), r.Begin(), fault.ErrOverloaded)
		_, ended, _ := r.Took.Read()
		if got := r.Check(time.Second); got != (Outcomes{}) || ended != 1 || r.TimedOut.Load() != 0 {
			t.Errorf("got %+v of %d requests, and %d timeouts; want one request without an outcome", got, ended, r.TimedOut.Load())
		}
	})
}

// A call that times out before its request counts as a timeout, but says nothing about the server.
func TestRequestsCountButDoNotJudgeUnsentCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRequests()
		r.Check(time.Second)
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		r.EndUnsent(ctx, began) // failed for another reason
		<-ctx.Done()
		r.EndUnsent(ctx, began)
		r.EndUnsent(ctx, time.Now()) // was late from the start
		_, ended, _ := r.Took.Read()
		if got := r.Check(time.Second); got != (Outcomes{}) || ended != 1 || r.TimedOut.Load() != 1 {
			t.Errorf("got %+v of %d requests, and %d timeouts; want one timeout without an outcome", got, ended, r.TimedOut.Load())
		}
	})
}

// BenchmarkRequest measures what the metrics add to each request.
func BenchmarkRequest(b *testing.B) {
	r, ctx := NewRequests(), b.Context()
	for b.Loop() {
		r.End(ctx, r.Begin(), nil)
	}
}

// Refusals by a full queue count as failures only after the server has not responded for the limit.
func TestRequestsJudgeFullQueueByResponses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRequests()
		for i, step := range []struct {
			responds bool
			failed   int
		}{{false, 0}, {false, 0}, {false, 1}, {false, 1}, {true, 0}, {false, 0}, {true, 0}, {false, 0}, {false, 0}, {false, 1}} {
			time.Sleep(time.Second)
			r.NoteFullQueue()
			if step.responds {
				r.NoteResponse()
			}
			if got := r.Check(2 * time.Second).Failed; got != step.failed {
				t.Errorf("step %d: %d have failed, want %d", i, got, step.failed)
			}
		}
	})
}
