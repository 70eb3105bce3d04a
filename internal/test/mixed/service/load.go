package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/test/mixed"
)

// pause is the time between two steps of each loop. All cells of the test share one machine.
const pause = 100 * time.Millisecond

// load is what the service does with its cell, in the way that the manual of the last release shows.
type load struct {
	name     string
	ledger   io.Writer
	client   *chubby.Client
	stepDown chan struct{} // the leader's function receives from it

	writes  int // the number of the last key; it continues after a rest
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func (l *load) start() {
	var ctx context.Context
	ctx, l.cancel = context.WithCancel(context.Background())
	for _, step := range []func(context.Context) error{l.createKey, l.takeLock} {
		l.running.Go(func() {
			for life.Sleep(ctx, pause) {
				if err := step(ctx); err != nil && ctx.Err() == nil {
					log.Print(err) // An outage fails calls. The test checks that they work again.
				}
			}
		})
	}
	l.running.Go(func() {
		if err := l.client.RunLeader(ctx, mixed.ElectionPath, []byte(l.name), l.lead); ctx.Err() == nil {
			log.Fatal("RunLeader has returned: ", err)
		}
	})
}

func (l *load) stop() {
	if l.cancel != nil {
		l.cancel()
	}
	l.running.Wait()
}

// createKey uses each path only once, so a write with an uncertain outcome changes no other key.
func (l *load) createKey(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	l.writes++
	r := mixed.Record{Event: mixed.Wrote, Process: l.name, Path: fmt.Sprintf("%s/%s/%d", mixed.KeysPath, l.name, l.writes)}
	if l.writes%4 == 0 {
		r.TTL = 24 * time.Hour
	}
	stat, err := l.client.Create(ctx, r.Path, []byte(r.Key().Value), chubby.CreateOptions{TTL: r.TTL})
	if err == nil {
		r.Revision = stat.Revision
		l.record(r)
	}
	return err
}

func (l *load) takeLock(ctx context.Context) error {
	return l.client.WithLock(ctx, mixed.LockPath, func(ctx context.Context, lock *chubby.Lock) error {
		l.holdLock(ctx, lock.Sequencer())
		return nil
	})
}

func (l *load) holdLock(ctx context.Context, token chubby.Sequencer) {
	l.recordTerm(mixed.Began, token)
	life.Sleep(ctx, pause/2)
	l.recordTerm(mixed.Ended, token)
}

func (l *load) lead(ctx context.Context, leadership *chubby.Leadership) error {
	token := leadership.Sequencer()
	l.recordTerm(mixed.Began, token)
	defer l.recordTerm(mixed.Ended, token)
	for {
		select {
		case <-time.After(pause):
			l.recordTerm(mixed.Worked, token)
		case <-l.stepDown:
			return chubby.ErrStepDown
		case <-ctx.Done():
			// Drain while the leadership lasts, so that a successor which starts too early shows.
			life.Sleep(leadership.Context(), 3*pause)
			return nil
		}
	}
}

func (l *load) recordTerm(event mixed.Event, token chubby.Sequencer) {
	l.record(mixed.Record{Event: event, Process: l.name, Path: token.Path, Epoch: token.Epoch, Generation: token.Generation})
}

func (l *load) record(r mixed.Record) {
	if err := r.AppendTo(l.ledger); err != nil {
		log.Fatal(err)
	}
}
