package main

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
)

// billing is a fenced system outside Kubernetes. The first bill of every third customer hangs in the
// network until its caller has given up, and arrives after lateBy.
type billing struct {
	timeout, lateBy time.Duration

	mu    sync.Mutex
	guard *fence.Guard
	rows  map[string]int
	hangs map[string]bool
	late  sync.WaitGroup
}

// add adds n bills, and returns how many the customer has.
func (b *billing) add(token chubby.Sequencer, customer string, n int) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.guard.Check(token); err != nil {
		return 0, err
	}
	b.rows[customer] += n
	return b.rows[customer], nil
}

func (b *billing) bill(ctx context.Context, token chubby.Sequencer, customer string) error {
	b.mu.Lock()
	hangs := b.hangs[customer]
	delete(b.hangs, customer)
	b.mu.Unlock()
	if !hangs {
		time.Sleep(100 * time.Millisecond)
		_, err := b.add(token, customer, 1)
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()
	<-ctx.Done()
	b.late.Go(func() {
		time.Sleep(b.lateBy)
		_, _ = b.add(token, customer, 1)
	})
	return ctx.Err()
}

// reconciler bills each customer once.
func (b *billing) reconciler(token chubby.Sequencer) reconcile.Func {
	return func(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
		if bills, err := b.add(token, req.Name, 0); err != nil || bills > 0 {
			return ctrl.Result{}, err
		}
		if err := b.bill(ctx, token, req.Name); err != nil {
			return ctrl.Result{}, fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
		}
		return ctrl.Result{}, nil
	}
}

type wrapFunc func(*chubby.Leadership, reconcile.Reconciler) reconcile.Func

// billCustomers runs two replicas until each bill has arrived, and returns how many customers got two.
func billCustomers(f *fleet, workers int, outage bool, wrap wrapFunc) (doubled int) {
	const customers = 12
	b := &billing{timeout: time.Second, lateBy: time.Minute, guard: fence.New("test", election), rows: map[string]int{}, hangs: map[string]bool{}}
	for i := range customers {
		name := fmt.Sprint("customer-", i)
		b.hangs[name] = i%3 == 0
		f.create(name)
	}
	if outage { // only the end of the lease cancels the one write that hangs
		b.timeout, b.hangs = time.Hour, map[string]bool{"customer-0": true}
	}
	for i := range 2 {
		f.replicas.Go(func() {
			_ = f.cell.Node(i).RunLeader(f.ctx, election, nil, func(ctx context.Context, l *chubby.Leadership) error {
				return runManager(ctx, f.config(f.routes[i]), func(m ctrl.Manager) error {
					return ctrl.NewControllerManagedBy(m).For(&corev1.ConfigMap{}).
						WithOptions(controller.Options{MaxConcurrentReconciles: workers}).Complete(wrap(l, b.reconciler(l.Sequencer())))
				})
			})
		})
	}
	if time.Sleep(10 * time.Second); outage {
		f.cell.Partition([]int{0}, []int{1}, []int{2})
		time.Sleep(15 * time.Second) // longer than the lease
		f.cell.Heal()
	}
	time.Sleep(2 * b.lateBy)
	b.late.Wait()
	for i := range customers {
		b.mu.Lock()
		bills := b.rows[fmt.Sprint("customer-", i)]
		b.mu.Unlock()
		if bills == 0 {
			f.t.Errorf("customer %d got no bill", i)
		} else if bills > 1 {
			doubled++
		}
	}
	return doubled
}

// With underLeadership, a write that arrives late bills nobody twice. Without it, the same reconciler does,
// except after an outage, where RunLeader brings a new token by itself.
func TestUnderLeadershipFencesOffLateWrite(t *testing.T) {
	bare := func(_ *chubby.Leadership, r reconcile.Reconciler) reconcile.Func { return r.Reconcile }
	for _, workers := range []int{1, 8} {
		for _, outage := range []bool{false, true} {
			t.Run(fmt.Sprintf("workers=%d/outage=%v", workers, outage), func(t *testing.T) {
				runFleet(t, func(f *fleet) {
					if doubled := billCustomers(f, workers, outage, underLeadership); doubled > 0 {
						f.t.Errorf("%d customers were billed twice", doubled)
					}
				})
				runFleet(t, func(f *fleet) {
					switch doubled := billCustomers(f, workers, outage, bare); {
					case outage && doubled > 0:
						f.t.Errorf("%d customers were billed twice after an outage", doubled)
					case !outage && doubled == 0:
						f.t.Error("nobody was billed twice without underLeadership, so this case shows nothing")
					}
				})
			})
		}
	}
}
