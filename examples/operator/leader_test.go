package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// waitFor polls until done reports true.
func waitFor(t *testing.T, what string, done func() bool) {
	t.Helper()
	timeout, tick := time.After(2*time.Minute), time.Tick(20*time.Millisecond)
	for !done() {
		select {
		case <-tick:
		case <-timeout:
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// The example Kubernetes operator keeps reconciling objects when the leadership is moved repeatedly
// from one replica to another.
func TestOperatorSurvivesRepeatedSwitchovers(t *testing.T) {
	ctrl.SetLogger(logr.Discard())
	cluster := startAPIServer(t)
	kube, err := client.New(cluster, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	// The test runs in real time, so long timeouts keep a busy machine from causing elections.
	cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.HeartbeatTimeout, o.SessionLease = time.Second, time.Minute })
	ctx, stop := context.WithCancel(t.Context())
	var replicas sync.WaitGroup
	defer replicas.Wait()
	defer stop()
	for i, zone := range []string{"a", "b", "c"} {
		replicas.Go(func() {
			err := lead(ctx, cell.Node(i).Client, cluster, zonePriority(zone, "c"), chubby.Preempt(time.Second), chubby.Watchdog(time.Minute))
			if !errors.Is(err, context.Canceled) {
				t.Errorf("the replica in zone %s has stopped: %v", zone, err)
			}
		})
	}
	c := cell.Node(0)
	waitFor(t, "a leader in the preferred zone", func() bool {
		leader, _ := c.Leader(ctx, election)
		return leader.Name == cell.Node(2).Status().ID
	})

	for round := range 9 {
		if err := c.Switchover(ctx, election, cell.Node(round%3).Status().ID); err != nil {
			t.Fatalf("switchover %d: %v", round, err)
		}
		leader, err := c.Leader(ctx, election)
		if err != nil {
			t.Fatal(err)
		}
		m := &corev1.ConfigMap{
			ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("round-", round), Labels: map[string]string{countLabel: "true"}},
			Data:       map[string]string{"a": "1", "b": "2"},
		}
		if err := kube.Create(ctx, m); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the annotations of "+m.Name, func() bool {
			var list corev1.ConfigMapList
			if err := kube.List(ctx, &list); err != nil {
				t.Fatal(err)
			}
			for _, item := range list.Items {
				if item.Name == m.Name {
					m = &item
				}
			}
			return m.Annotations[keysAnnotation] == "2"
		})
		if got, want := m.Annotations[tokenAnnotation], leader.Sequencer.String(); got != want {
			t.Errorf("%s was reconciled with the token %s, want the leader's %s", m.Name, got, want)
		}
	}
}

// oneConfigMap is a client whose only object is m.
type oneConfigMap struct {
	client.Client
	m *corev1.ConfigMap
}

func (c oneConfigMap) Get(_ context.Context, _ client.ObjectKey, into client.Object, _ ...client.GetOption) error {
	c.m.DeepCopyInto(into.(*corev1.ConfigMap))
	return nil
}

func (c oneConfigMap) Update(_ context.Context, from client.Object, _ ...client.UpdateOption) error {
	from.(*corev1.ConfigMap).DeepCopyInto(c.m)
	return nil
}

// In the example Kubernetes operator, a former leader cannot overwrite a ConfigMap that a newer
// leader has already written, even if the newer leader is in a later epoch of the cell.
func TestReplacedLeaderDoesNotOverwrite(t *testing.T) {
	for _, former := range []chubby.Sequencer{newToken("operator", 2, 4), newToken("operator", 1, 900)} {
		if m, err := reconcileAfter(t, newToken("operator", 2, 5), former); err == nil || m.Annotations[keysAnnotation] != "0" {
			t.Errorf("the replaced leader %v got %v, and left the annotations %v", former, err, m.Annotations)
		}
	}
}

// The example Kubernetes operator reconciles a ConfigMap that has the token of another, younger cell.
func TestTokenOfAnotherCellIsReplaced(t *testing.T) {
	own := newToken("operator", 1, 1)
	m, err := reconcileAfter(t, newToken("local", 2, 5), own)
	if err != nil || m.Annotations[keysAnnotation] != "1" || m.Annotations[tokenAnnotation] != own.String() {
		t.Errorf("the leader got %v, and left the annotations %v", err, m.Annotations)
	}
}

func newToken(cell string, epoch, generation uint64) chubby.Sequencer {
	return chubby.Sequencer{Cell: cell, Epoch: epoch, Path: election, Mode: chubby.Exclusive, Generation: generation}
}

// reconcileAfter reconciles an empty ConfigMap with the first token, adds a key, and reconciles the
// ConfigMap with the second token.
func reconcileAfter(t *testing.T, first, second chubby.Sequencer) (*corev1.ConfigMap, error) {
	t.Helper()
	kube := oneConfigMap{m: &corev1.ConfigMap{}}
	if _, err := (&keyCounter{client: kube, token: first}).Reconcile(t.Context(), ctrl.Request{}); err != nil {
		t.Fatal(err)
	}
	kube.m.Data = map[string]string{"a": "1"}
	_, err := (&keyCounter{client: kube, token: second}).Reconcile(t.Context(), ctrl.Request{})
	return kube.m, err
}
