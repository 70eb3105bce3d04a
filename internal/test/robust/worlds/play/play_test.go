package play

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

var (
	playFlag  = flag.Bool("play", false, "play a world, print its result as JSON, and exit")
	worldFlag = flag.String("world", "", "how the world differs from the plain one")
	logFlag   = flag.Bool("log", false, "print chubby's log, and the stacks at a failure")
)

// TestWorld plays one world. The process then exits, which ends the cell and all goroutines.
func TestWorld(t *testing.T) {
	if !*playFlag {
		t.Skip("the command worlds runs this test")
	}
	w, err := world.Plain().With(*worldFlag)
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	if *logFlag {
		log = slog.New(slog.NewTextHandler(os.Stderr, nil))
	}
	synctest.Test(t, func(t *testing.T) {
		p := play{world: w, log: log, referee: newReferee(w, log), cell: newCell(t, w, log)}
		p.run(t.Context())
		p.referee.exit("")
	})
}

// play takes a cell through the steps of its world.
type play struct {
	world   world.World
	log     *slog.Logger
	referee *referee
	cell    *cell
}

func (p *play) run(ctx context.Context) {
	p.form(ctx)
	locks := p.takeLocks(ctx)
	if p.world.StopsVictim() {
		p.referee.await(world.Setup, func() { p.cell.stop(world.Victim) })
	}
	// The job begins at another point between two heartbeats in each play.
	time.Sleep(time.Second + time.Duration((p.world.Seed+37*p.world.Play)%200)*time.Millisecond)
	p.hiccup()
	p.work(ctx)
	p.relapse(ctx)
	for _, lock := range locks {
		p.referee.call(world.Holder, func() error {
			return p.cell.client(world.Leader).CheckSequencer(ctx, lock.Sequencer())
		})
	}
}

// form waits for the cell, chooses its Raft leader, and connects the remote client.
func (p *play) form(ctx context.Context) {
	p.referee.call(world.Form, func() error { return p.cell.waitReady(ctx) })
	// A poor host may not get or keep the office. The limits allow for any Raft leader.
	leader := p.cell.nodes[world.Leader]
	for try := 0; try < 5 && leader.Status().Role != chubby.RoleLeader; try++ {
		p.referee.call(world.Setup, func() error {
			err := leader.TransferLeadership(ctx, hostName(world.Leader))
			p.log.Info("the transfer has returned", "error", err)
			return nil
		})
		time.Sleep(time.Second)
	}
	p.referee.call(world.Setup, func() (err error) {
		p.cell.remote, err = p.cell.dial(ctx)
		return err
	})
	p.referee.call(world.Setup, func() error {
		_, err := leader.Set(ctx, probedKey, nil)
		return err
	})
}

// takeLocks takes a lock on each kind of healthy host.
func (p *play) takeLocks(ctx context.Context) (locks []*chubby.Lock) {
	for _, h := range []world.Host{world.Leader, world.Follower, world.Remote} {
		p.referee.call(world.Setup, func() error {
			lock, err := p.cell.client(h).Lock(ctx, fmt.Sprint("/held", h))
			if err != nil {
				return err
			}
			context.AfterFunc(lock.Context(), func() { p.referee.add(world.Jeopardy, 1) })
			locks = append(locks, lock)
			return nil
		})
	}
	return locks
}

// hiccup fails the play if one retransmission on each of a follower's connections causes an election.
// The cell is idle, because TCP repairs a loss sooner if more packets follow.
func (p *play) hiccup() {
	if !p.world.Hiccup || p.world.LossPerMille > 0 {
		return // further losses may rightly cause an election
	}
	time.Sleep(4 * time.Second) // Raft's timeouts may have grown during the setup
	if p.cell.nodes[world.Leader].Status().Role != chubby.RoleLeader {
		return
	}
	term := p.cell.term()
	p.cell.holdPackets(world.Follower, world.ResendAfter)
	time.Sleep(time.Second)
	if p.cell.term() != term {
		p.referee.exit(world.Idle)
	}
}

// work runs the job and the probes.
func (p *play) work(ctx context.Context) {
	w := p.world
	if w.Fault == world.Hole {
		p.cell.openHole(world.Victim)
	}
	p.log.Info("the job begins", "writers", w.Concurrency(), "writes", w.Writes(), "need", w.Need(w.Writes()))
	term, sent := p.cell.term(), p.cell.net.BytesSent()
	job := startJob(ctx, w, p.cell.client(w.Writer), p.referee)

	var probes, victim sync.WaitGroup
	for _, step := range w.Probes() {
		probes.Go(func() { p.repeatProbe(ctx, step, job.done) })
	}
	switch w.Fault {
	case world.ReturnsMidway:
		victim.Go(func() { p.restartVictim(ctx, job.halfDone) })
	case world.ReturnsAfter:
		victim.Go(func() { p.restartVictim(ctx, job.done) })
	}
	p.referee.await(world.Job, func() { <-job.done })
	p.referee.add(world.Megabytes, float64(p.cell.net.BytesSent()-sent)/1e6)
	probes.Wait()
	job.stop()
	victim.Wait()
	p.referee.add(world.Elections, float64(p.cell.term()-term))
}

func (p *play) restartVictim(ctx context.Context, after <-chan struct{}) {
	<-after
	p.cell.start(world.Victim)
	p.referee.call(world.CatchUp, func() error { return p.cell.nodes[world.Victim].WaitReady(ctx) })
}

// relapse lets the hole begin again at many moments, because what a member makes of a hole depends on
// the phase of its timers. Each time needs a new remote client, since the last one has left that member.
func (p *play) relapse(ctx context.Context) {
	w := p.world
	if w.Fault != world.Hole || w.NearHost != world.Victim {
		return
	}
	random := rand.New(rand.NewPCG(uint64(w.Seed), uint64(w.Play)))
	for range w.Relapses {
		p.cell.heal(world.Victim)
		p.referee.call(world.Relapse, func() error { return p.cell.nodes[world.Victim].WaitReady(ctx) })
		p.referee.call(world.Relapse, func() error {
			client, err := p.cell.dial(ctx)
			if err != nil {
				return err
			}
			defer client.Close()
			if err := probeSet(ctx, client); err != nil {
				return err
			}
			time.Sleep(time.Second + time.Duration(random.Int64N(int64(time.Second))))
			p.cell.openHole(world.Victim)
			return probeSet(ctx, client)
		})
	}
}
