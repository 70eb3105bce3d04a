package main

import (
	"context"
	"fmt"
	"strconv"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/chubbygo/chubby/fence"
)

const (
	countLabel      = "example.com/count-keys"
	keysAnnotation  = "example.com/keys"
	tokenAnnotation = "example.com/fencing-token"
)

// keyCounter writes the number of a ConfigMap's keys into an annotation. Your controller goes here.
type keyCounter struct {
	client client.Client
	token  fence.Sequencer // of the leadership under which this controller runs
}

func (r *keyCounter) Reconcile(ctx context.Context, req ctrl.Request) (ctrl.Result, error) {
	var m corev1.ConfigMap
	if err := r.client.Get(ctx, req.NamespacedName, &m); err != nil {
		return ctrl.Result{}, client.IgnoreNotFound(err)
	}
	// The API server does not check fencing tokens, but it rejects an Update if the object has changed
	// since it was read. So a token in the object keeps a replaced leader from overwriting the work of
	// its successor. README.md says what other kinds of writes need.
	//
	// Tokens of different cells have no order, so ignore the token of another cell, which can come from
	// a local run or from another cluster's backup.
	last, err := fence.Parse(m.Annotations[tokenAnnotation])
	if err == nil && last.Cell == r.token.Cell && last.Compare(r.token) > 0 {
		return ctrl.Result{}, fmt.Errorf("a later leader has written %s with the token %v", req, last)
	}
	keys := strconv.Itoa(len(m.Data))
	if m.Annotations[keysAnnotation] == keys {
		return ctrl.Result{}, nil
	}
	metav1.SetMetaDataAnnotation(&m.ObjectMeta, keysAnnotation, keys)
	metav1.SetMetaDataAnnotation(&m.ObjectMeta, tokenAnnotation, r.token.String())
	return ctrl.Result{}, r.client.Update(ctx, &m)
}
