package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"time"
)

const (
	valueBytes = 100
	// turn is how long one kind of write runs at a time. It is short, so that both kinds meet the same noise.
	turn = 250 * time.Millisecond
)

// writer makes one write for the caller with that number. It is called concurrently.
type writer func(ctx context.Context, caller int, key string, value []byte) error

func keyName(i int) string { return fmt.Sprint("/keys/", i) }

// newValue returns bytes that no store can compress.
func newValue() []byte {
	value := make([]byte, valueBytes)
	rand.Read(value)
	return value
}

// load is callers that write random keys without a pause.
type load struct{ callers, keys int }

// compare lets set and upsert take turns, until each has run for the duration. upsert may be nil.
func (l load) compare(ctx context.Context, duration time.Duration, set, upsert writer) (sets, upserts result, err error) {
	takeTurns := func(sets, upserts *result) error {
		if err := l.takeTurn(ctx, set, sets); err != nil || upsert == nil {
			return err
		}
		return l.takeTurn(ctx, upsert, upserts)
	}
	err = takeTurns(new(result), new(result)) // opens the connections
	for err == nil && sets.elapsed < duration {
		err = takeTurns(&sets, &upserts)
	}
	return sets, upserts, err
}

// takeTurn writes for one turn, and adds the turn to r.
func (l load) takeTurn(ctx context.Context, write writer, r *result) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	latencies, errs := make([][]time.Duration, l.callers), make([]error, l.callers)
	var callers sync.WaitGroup
	began := time.Now()
	for i := range l.callers {
		callers.Go(func() {
			for done := false; !done; done = errs[i] != nil || time.Since(began) >= turn {
				key, value, called := keyName(mathrand.N(l.keys)), newValue(), time.Now()
				errs[i] = write(ctx, i, key, value)
				latencies[i] = append(latencies[i], time.Since(called))
			}
		})
	}
	callers.Wait()
	elapsed, all := time.Since(began), slices.Concat(latencies...)
	r.elapsed += elapsed
	r.latencies = append(r.latencies, all...)
	r.rates = append(r.rates, float64(len(all))/elapsed.Seconds())
	return errors.Join(errs...)
}

// result is the turns of one kind of write.
type result struct {
	elapsed   time.Duration
	latencies []time.Duration
	rates     []float64 // the writes a second, for each turn
}

// String returns two columns of the table.
func (r result) String() string {
	sorted := slices.Sorted(slices.Values(r.latencies))
	millis := func(percent int) float64 { return sorted[len(sorted)*percent/100].Seconds() * 1000 }
	return fmt.Sprintf("%.0f | %.2f ms, %.2f ms", float64(len(sorted))/r.elapsed.Seconds(), millis(50), millis(99))
}

// medianRatio compares each turn's rate with that of other's next turn, and returns the median.
func (r result) medianRatio(other result) float64 {
	var ratios []float64
	for i, rate := range r.rates {
		ratios = append(ratios, rate/other.rates[i])
	}
	slices.Sort(ratios)
	return ratios[len(ratios)/2]
}
