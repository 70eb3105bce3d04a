package play

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

const (
	probedKey    = "/probed"
	firstPause   = 20 * time.Millisecond
	longestPause = 2 * time.Second
)

// repeatProbe makes a call at least once, and until done is closed.
func (p *play) repeatProbe(ctx context.Context, step world.Step, done <-chan struct{}) {
	probe := map[world.Step]func(context.Context, *chubby.Client) error{
		world.Get:     probeGet,
		world.Set:     probeSet,
		world.Lock:    probeLock,
		world.Session: probeSession,
		world.Watch:   probeWatch,
	}[step]
	client, began := p.cell.client(p.world.Prober), time.Now()
	var total time.Duration
	time.Sleep(firstPause)
	for calls := 1; ; calls++ {
		total += p.referee.call(step, func() error { return probe(ctx, client) })
		// The pauses grow, so that a short job gets several calls and a long one stays cheap.
		pause := min(firstPause+time.Since(began)/4, longestPause)
		select {
		case <-done:
			p.referee.add(step.Mean(), total.Seconds()/float64(calls))
			return
		case <-time.After(pause):
		}
	}
}

func probeGet(ctx context.Context, c *chubby.Client) error {
	_, err := c.Get(ctx, probedKey)
	return err
}

func probeSet(ctx context.Context, c *chubby.Client) error {
	_, err := c.Set(ctx, "/two-packets", make([]byte, 2000))
	return err
}

func probeLock(ctx context.Context, c *chubby.Client) error {
	return c.WithLock(ctx, "/cycle", func(context.Context, *chubby.Lock) error { return nil })
}

func probeSession(ctx context.Context, c *chubby.Client) error {
	session, err := c.NewSession(ctx, chubby.SessionOptions{})
	if err == nil {
		go session.Close(ctx) // is no part of the measurement, and ends with the process at the latest
	}
	return err
}

// probeWatch begins to observe a key, writes the key, and waits for the new value.
func probeWatch(ctx context.Context, c *chubby.Client) error {
	var want []byte
	for entry, err := range c.Observe(ctx, probedKey) {
		if err == nil && want == nil {
			want = fmt.Append(nil, time.Now().UnixNano())
			_, err = c.Set(ctx, probedKey, want)
		}
		if err != nil || bytes.Equal(entry.Data, want) {
			return err
		}
	}
	return errors.New("the observation has ended")
}
