package chubbytest_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/test/slow"
)

func TestMain(m *testing.M) {
	slow.LimitSeeds()
	slow.CollectGarbageLessOften()
	os.Exit(m.Run())
}

func keepConnection(ctx context.Context, _ *process) { <-ctx.Done() }

func pruneForever(ctx context.Context, p *process) {
	_ = every(4*time.Second, poll)(ctx, p, chubby.Sequencer{})
}

// leaving is a service whose processes leave a goroutine behind in each of their first terms.
func leaving(goroutine func(context.Context, *process), terms int) func() chubbytest.Service {
	return unchecked(func(life context.Context, p *process) error {
		term := 0
		return asLeader(func(ctx context.Context, p *process, token chubby.Sequencer) error {
			if term++; term <= terms {
				go goroutine(life, p)
			}
			return every(time.Second, poll)(ctx, p, token)
		})(life, p)
	})
}

func TestGoroutineOfLazyClientIsNoLeak(t *testing.T) {
	mustPass(t, under("rotation"), leaving(keepConnection, 1))
}

func TestLeftoverGoroutinesMustNotAccumulate(t *testing.T) {
	mustFail(t, under("rotation"), leaving(keepConnection, 100), "accumulate", "keepConnection (rules_test.go:")
}

func TestLeftoverGoroutineMustNotCall(t *testing.T) {
	mustFail(t, under("rotation"), leaving(pruneForever, 1), "still makes a Call", "pruneForever (rules_test.go:")
}

func TestBrokenRulesAreNamed(t *testing.T) {
	polling := asLeader(every(time.Second, poll))
	untilError := asLeader(func(ctx context.Context, p *process, token chubby.Sequencer) (err error) {
		for ; err == nil; time.Sleep(time.Second) {
			err = poll(ctx, p, token)
		}
		return err
	})
	const here = "(rules_test.go:"
	for _, c := range []struct {
		name, fault string
		main        mainFunc
		want        []string
	}{
		{"leader ignores its context", "quorum loss", asLeader(func(context.Context, *process, chubby.Sequencer) error { select {} }),
			[]string{"after its context was cancelled", here}},
		{"shutdown hangs", "SIGTERM", func(ctx context.Context, p *process) error { _ = polling(ctx, p); select {} },
			[]string{"after SIGTERM", here}},
		{"exit code 0", "outage", func(ctx context.Context, p *process) error { _ = untilError(ctx, p); return nil },
			[]string{"returned nil"}},
		{"error is dropped", "lost response", func(ctx context.Context, p *process) error { _ = untilError(ctx, p); <-ctx.Done(); return nil },
			[]string{"no longer a candidate"}},
		{"panic", "outage", func(ctx context.Context, p *process) error { panic(untilError(ctx, p)) },
			[]string{"panics: connection refused", here}},
		{"no Main", "idle", nil, []string{"needs Main"}},
	} {
		t.Run(c.name, func(t *testing.T) { mustFail(t, under(c.fault), unchecked(c.main), c.want...) })
	}
	t.Run("exit with an error is allowed", func(t *testing.T) { mustPass(t, under("lost response"), unchecked(untilError)) })
	t.Run("Check hangs", func(t *testing.T) {
		mustFail(t, under(), func() chubbytest.Service {
			return chubbytest.Service{Main: polling, Patience: shortPatience, Check: func(context.Context) error { select {} }}
		}, "Check is still running", here)
	})
}

// The server of a process does not respond while the process is paused or dead.
func TestFaultsReachListenerOfProcess(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	for _, fault := range []string{"pause", "crash"} {
		mustFail(t, under(fault), func() chubbytest.Service {
			var unreachable sync.Map
			s := unchecked(func(ctx context.Context, p *process) error {
				go http.Serve(p.Listen(80), http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "ok") }))
				client := &http.Client{Transport: p.Transport(), Timeout: time.Second}
				go every(2*time.Second, func(context.Context, *process, chubby.Sequencer) error {
					for _, host := range []string{"n0", "n1", "n2"} {
						if _, err := client.Head("http://" + host); err != nil && host != p.Node.Status().ID {
							unreachable.Store(host, true)
						}
					}
					return nil
				})(ctx, p, chubby.Sequencer{})
				return asLeader(every(time.Second, poll))(ctx, p)
			})()
			s.Check = func(context.Context) error {
				for range unreachable.Range {
					return errors.New("a replica did not respond")
				}
				return nil
			}
			return s
		}, "at fault 1", "did not respond")
	}
}

// contending is a correct service whose two workers hold one lock across their calls.
func contending(newLock func() sync.Locker) func() chubbytest.Service {
	return unchecked(asLeader(func(ctx context.Context, p *process, token chubby.Sequencer) error {
		lock := newLock()
		work := every(time.Second, func(ctx context.Context, p *process, token chubby.Sequencer) error {
			lock.Lock()
			defer lock.Unlock()
			return poll(ctx, p, token)
		})
		go work(ctx, p, token)
		return work(ctx, p, token)
	}))
}

func TestMutexAcrossCallIsReported(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	mustPass(t, under("pause"), contending(func() sync.Locker { return make(chanLock, 1) }))
	mustFailInChild(t, func(*testing.T, *chubbytest.Cell) chubbytest.Service {
		return contending(func() sync.Locker { return new(sync.Mutex) })()
	}, "waits for a sync.Mutex", "(rules_test.go:", "sync.Locker")
}

func TestBodyClosedDuringReadIsReported(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	mustFailInChild(t, func(*testing.T, *chubbytest.Cell) chubbytest.Service {
		return unchecked(func(ctx context.Context, p *process) error {
			go http.Serve(p.Listen(80), http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.(http.Flusher).Flush()
				<-ctx.Done()
			}))
			response, err := (&http.Client{Transport: p.Transport()}).Get("http://" + p.Node.Status().ID)
			if err != nil {
				return err
			}
			time.AfterFunc(time.Second, func() { response.Body.Close() })
			_, err = io.ReadAll(response.Body)
			return err
		})()
	}, "closed during a read", "Cancel the request")
}

func TestWaitOutsideBubbleIsReported(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("waits for 30 s")
	}
	outside := make(chan error)
	mustFailInChild(t, func(*testing.T, *chubbytest.Cell) chubbytest.Service {
		return unchecked(func(context.Context, *process) error { return <-outside })()
	}, "the simulation hangs", "(rules_test.go:")
}

func TestErrorOfFakeEndsStory(t *testing.T) {
	mustFailInChild(t, func(t *testing.T, _ *chubbytest.Cell) chubbytest.Service {
		return unchecked(asLeader(every(time.Second, func(ctx context.Context, p *process, _ chubby.Sequencer) error {
			_, err := chubbytest.Call(ctx, p, "pay 1", func() (int, error) { t.Error("paid twice"); return 0, nil })
			return err
		})))()
	}, "paid twice", `the test fails during "pay 1"`)
}

// mustFailInChild runs Simulate in a child process, which must fail at its first seed and print each of want.
func mustFailInChild(t *testing.T, setup func(*testing.T, *chubbytest.Cell) chubbytest.Service, want ...string) {
	const variable = "CHUBBYTEST_CHILD"
	if os.Getenv(variable) != "" {
		chubbytest.Simulate(t, 3, setup)
		return
	}
	t.Parallel()
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), variable+"=1", "CHUBBYTEST_SEEDS=7-8")
	out, err := child.CombinedOutput()
	t.Logf("%s", strings.ReplaceAll(string(out), "FAIL", "fail")) // so that no search for failures finds it
	if err == nil || strings.Contains(string(out), "seed=8") {
		t.Error("Simulate does not stop at the first seed")
	}
	for _, text := range append(want, "To repeat: CHUBBYTEST_SEEDS=7 go test -run '^"+t.Name()+"$'") {
		if !strings.Contains(string(out), text) {
			t.Errorf("the output lacks %q", text)
		}
	}
}
