package stepdowns_test

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"io"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/base/life"
	"github.com/chubbygo/chubby/internal/frontend/serving"
	"github.com/chubbygo/chubby/internal/test/slow"
	"github.com/chubbygo/chubby/internal/test/stepdowns"
	"github.com/chubbygo/chubby/recipes"
)

var (
	seed  = flag.Int("seed", 0, "the first seed")
	seeds = flag.Int("seeds", 0, "the number of seeds for each style; 0 covers each case")
)

// play plays each case. Without the slow tests, the styles share the cases: each of them plays one
// quarter, which the argument part selects.
func play(t *testing.T, part int, style stepdowns.Style) {
	if !slow.Enabled() && *seeds == 0 {
		quarter := stepdowns.DefaultSeeds() / 4
		stepdowns.Play(t, style, *seed+part*quarter, quarter)
		return
	}
	stepdowns.Play(t, style, *seed, cmp.Or(*seeds, stepdowns.DefaultSeeds()))
}

// The work has a context that is derived from the function's, as under an errgroup.
func TestStepDownUnderRunLeader(t *testing.T) {
	play(t, 1, stepdowns.Style{Run: func(ctx context.Context, r *stepdowns.Replica) {
		r.RunLeader(ctx, "", func(ctx context.Context, l *chubby.Leadership) error {
			group, cancel := context.WithCancel(ctx)
			defer cancel()
			r.WorkWhile(group, l)
			return nil
		})
	}})
}

func TestStepDownUnderElector(t *testing.T) {
	play(t, 2, stepdowns.Style{Run: func(ctx context.Context, r *stepdowns.Replica) {
		elector, err := recipes.NewElector(r.Client, stepdowns.Path, nil, r.Options...)
		if err != nil {
			r.T().Error(err)
			return
		}
		var jobs sync.WaitGroup
		defer jobs.Wait()
		defer elector.Close()
		jobs.Go(func() { r.Work(ctx, elector.Leadership) })
		for known := (*chubby.Leadership)(nil); life.Sleep(ctx, 100*time.Millisecond); {
			if l := elector.Leadership(); l != nil && l != known {
				known = l
				r.Won(ctx, l)
			}
		}
	}})
}

// The work asks for the leadership's context each time, so it continues if the leadership resumes.
func TestStepDownUnderCampaign(t *testing.T) {
	play(t, 0, stepdowns.Style{NoPriority: true, Run: func(ctx context.Context, r *stepdowns.Replica) {
		for ctx.Err() == nil {
			l, err := r.Client.Campaign(ctx, stepdowns.Path, nil)
			if err != nil {
				life.Sleep(ctx, time.Second)
				continue
			}
			r.Won(ctx, l)
			held, stop := context.WithCancel(ctx)
			var job sync.WaitGroup
			job.Go(func() {
				r.Work(held, func() *chubby.Leadership {
					if l.Context().Err() != nil {
						return nil
					}
					return l
				})
			})
			select {
			case <-l.Gone(): // StepDown must release the lock without Resign
			case <-ctx.Done():
				_ = l.Resign(context.WithoutCancel(ctx))
			}
			stop()
			job.Wait()
		}
	}})
}

// Requests arrive at both replicas, so some are forwarded.
func TestStepDownUnderLeadWhile(t *testing.T) {
	play(t, 3, stepdowns.Style{Run: func(ctx context.Context, r *stepdowns.Replica) {
		h := chubbyhttp.ToLeader(r.Client, stepdowns.Path, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			r.Serve(q.Context(), chubbyhttp.Leadership(q.Context()))
			w.WriteHeader(http.StatusNoContent)
		}))
		h.Transport = r.Cell.Transport(r.Host)
		defer h.Close()
		listener, server := r.Cell.Listen(r.Host, 80), &http.Server{Handler: h}
		var background sync.WaitGroup
		defer background.Wait()
		defer server.Close()
		background.Go(func() { _ = server.Serve(listener) })
		background.Go(func() { sendRequests(ctx, r, "http://"+listener.Addr().String()) })
		r.RunLeader(ctx, listener.Addr().String(), func(ctx context.Context, l *chubby.Leadership) error {
			return h.LeadWhile(ctx, l, func(ctx context.Context, l *chubby.Leadership) error {
				r.WorkWhile(ctx, l)
				return nil
			})
		})
	}})
}

func sendRequests(ctx context.Context, r *stepdowns.Replica, url string) {
	client := &http.Client{Transport: r.Cell.Transport(chubbytest.Outside), Timeout: 5 * time.Second}
	defer client.CloseIdleConnections()
	for life.Sleep(ctx, 100*time.Millisecond) {
		if response, err := client.Post(url, "", nil); err == nil {
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			r.CheckError(errors.New(string(body)))
		}
	}
}

// A request over the network arrives too late to show that the gate closes before StepDown returns.
func TestStepDownClosesGateAtOnce(t *testing.T) {
	play(t, 1, stepdowns.Style{Run: func(ctx context.Context, r *stepdowns.Replica) {
		var gate serving.Gate
		var requests sync.WaitGroup
		defer requests.Wait()
		requests.Go(func() {
			r.Work(ctx, func() *chubby.Leadership {
				term := gate.Enter(ctx, serving.Want{})
				if term == nil {
					return nil
				}
				defer term.Leave()
				request, release := term.Context(ctx)
				defer release()
				return serving.Leadership(request)
			})
		})
		r.RunLeader(ctx, "", func(ctx context.Context, l *chubby.Leadership) error {
			gate.Lead(ctx, l, new(time.Duration), nil)
			return nil
		})
	}})
}
