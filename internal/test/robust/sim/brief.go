package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/chubbygo/chubby"
)

const (
	briefs       = "/brief" // where files with a TTL are
	briefLongest = 10 * time.Second
)

// brief is a file with a TTL that was made.
type brief struct {
	path string
	from time.Duration // until then it is there
}

// useBriefs makes files with a TTL, from one place after the other, and looks at earlier ones. None may go before its time, whoever leads
// the cell meanwhile.
func (r *run) useBriefs(ctx context.Context, rng *rand.Rand) {
	var made []brief
	for i := 0; ctx.Err() == nil; i++ {
		call, cancel := context.WithTimeout(context.Background(), upTo(rng, 2*time.Second))
		place, ttl := rng.IntN(r.plan.Nodes+r.plan.Clients), time.Second+upTo(rng, briefLongest-time.Second)
		b := brief{fmt.Sprint(briefs, "/", i), r.now() + r.fast(ttl)}
		_, err := r.place(place).Create(call, b.path, nil, chubby.CreateOptions{TTL: ttl})
		if done, _ := r.outcome(err); done {
			made = append(made, b)
		} else if errors.Is(err, chubby.ErrConflict) {
			r.count("file with a TTL refused: an older release is there")
		}
		if len(made) > 0 {
			b := made[rng.IntN(len(made))]
			if _, err := r.place(rng.IntN(r.plan.Nodes+r.plan.Clients)).Get(call, b.path); errors.Is(err, chubby.ErrNotFound) {
				if now := r.now(); now < b.from && r.plan.Clocks != Wild {
					r.fail("%s has gone, and was to be there for another %v", b.path, b.from-now)
				}
				r.count("file gone after its TTL")
			}
		}
		cancel()
		pause(ctx, upTo(rng, time.Second))
	}
}

// fast is the least time that a file with a TTL is there: its leader's clock may be fast, for which the cell has a margin of 2 %.
func (r *run) fast(ttl time.Duration) time.Duration {
	return min(ttl, time.Duration(float64(ttl)*50/49*1e6/float64(1e6+r.plan.Clocks.ppm())))
}

// briefsEnd waits until no file with a TTL is left. Each change of the cell leader may have kept them.
func (r *run) briefsEnd() {
	start, term := time.Now(), r.term()
	bound := r.slow(briefLongest*50/49 + 3*time.Second)
	for ; ; time.Sleep(200 * time.Millisecond) {
		if now := r.term(); now != term {
			start, term = time.Now(), now
		}
		left, err := r.cell.Leader().List(context.Background(), briefs)
		switch {
		case err == nil && len(left) == 0, errors.Is(err, chubby.ErrNotFound):
			return
		case time.Since(start) > bound:
			r.fail("%d files with a TTL of up to %v are there %v after the last one was made: %v", len(left), briefLongest, time.Since(start), err)
			return
		}
	}
}
