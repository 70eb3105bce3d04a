package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/chubbygo/chubby"
)

// gust is a fault that passes and destroys nothing. blow returns when ctx has ended, and the fault
// with it.
type gust struct {
	kind Kind
	blow func(ctx context.Context, f *fleet, rng *rand.Rand, target *process)
}

// badRegister is the fault of a witness's store that is slow, and loses requests and answers.
const badRegister Kind = "bad register"

var gusts = []gust{
	{Isolate, func(ctx context.Context, f *fleet, _ *rand.Rand, target *process) {
		f.net.Partition([]string{target.link.replica.host})
		<-ctx.Done()
		f.net.Heal()
	}},
	{OneWay, func(ctx context.Context, f *fleet, rng *rand.Rand, target *process) {
		f.net.Cut(target.link.replica.host, pick(rng, append(f.replicas(), target.link.replica)...).host)
		<-ctx.Done()
		f.net.Heal()
	}},
	{Latency, func(ctx context.Context, f *fleet, rng *rand.Rand, _ *process) {
		f.net.Delay(0, upTo(rng, 40*time.Millisecond))
		<-ctx.Done()
		f.net.Delay(0, 0)
	}},
	{Loss, func(ctx context.Context, f *fleet, rng *rand.Rand, _ *process) {
		f.net.Lose(rng.Float64() / 10)
		<-ctx.Done()
		f.net.Lose(0)
	}},
	{Reset, func(_ context.Context, f *fleet, _ *rand.Rand, target *process) {
		for _, r := range f.replicas() {
			f.net.Reset(target.link.replica.host, r.host)
		}
	}},
	{Stall, func(ctx context.Context, _ *fleet, _ *rand.Rand, target *process) {
		target.hooks.Gate.Shut()
		<-ctx.Done()
		target.hooks.Gate.Open()
	}},
	{KillNode, func(ctx context.Context, f *fleet, _ *rand.Rand, target *process) {
		if f.mix.diskless() {
			return // it would destroy the member
		}
		select {
		case target.crash <- struct{}{}:
			time.Sleep(3 * time.Second) // until the process runs again
		case <-ctx.Done():
		}
	}},
	{Transfer, func(ctx context.Context, _ *fleet, _ *rand.Rand, target *process) {
		_ = target.node.TransferLeadership(ctx, "") // any outcome will do
	}},
	{badRegister, func(ctx context.Context, f *fleet, rng *rand.Rand, _ *process) {
		f.register.spoil(upTo(rng, 500*time.Millisecond), 30)
		<-ctx.Done()
		f.register.mend()
	}},
}

// startWeather lets one gust follow another, beside the operator's steps.
func (f *fleet) startWeather() {
	rng := rand.New(rand.NewPCG(f.rng.Uint64(), 0))
	f.weather = startTask(func(ctx context.Context) {
		for ; ctx.Err() == nil; pause(ctx, upTo(rng, 6*time.Second)) {
			f.blowGust(ctx, rng)
		}
	})
}

func (f *fleet) blowGust(ctx context.Context, rng *rand.Rand) {
	all := f.processes()
	if len(all) == 0 {
		return
	}
	g, target, lasts := pick(rng, gusts...), pick(rng, all...), upTo(rng, 4*time.Second)
	if oneIn(rng, 2) {
		for _, p := range all {
			if p.node.Status().Role == chubby.RoleLeader {
				target = p
			}
		}
	}
	f.note("weather: %s, at %s, for %v", g.kind, target.id, lasts.Round(time.Millisecond))
	f.count(string(g.kind))
	ctx, cancel := context.WithTimeout(ctx, lasts)
	defer cancel()
	g.blow(ctx, f, rng, target)
}

// stopWeather ends the present gust, and starts no other.
func (f *fleet) stopWeather() {
	if f.weather == nil {
		return
	}
	f.weather.stop()
	f.weather = nil
	f.lastLoss = time.Now()
	f.note("weather: calm")
}

// holdWeather is stopWeather until resume is called.
func (f *fleet) holdWeather() (resume func()) {
	if f.weather == nil {
		return func() {}
	}
	f.stopWeather()
	return f.startWeather
}
