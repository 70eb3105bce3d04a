//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// The steps in this file are for the Deployment, whose cell survives only while a quorum of its
// voting pods does.

const (
	crashRevision = "crash"         // the revision of pods whose processes the kubelet kills
	crashAfter    = 5 * time.Second // how long each process of such a pod runs

	// handOverMax is the longest time without a leader in these steps. It is shorter than a lease.
	handOverMax = 5 * time.Second
)

// setRevision changes an annotation in the template of the pods. An earlier revision brings the
// earlier ReplicaSet back, as kubectl rollout undo does.
func (c *cluster) setRevision(ctx context.Context, revision string) error {
	annotations := map[string]any{revisionAnnotation: nil}
	if revision != "" {
		annotations[revisionAnnotation] = revision
	}
	template := map[string]any{"metadata": map[string]any{"annotations": annotations}}
	return c.api.patch(ctx, c.controller, mergeType, map[string]any{"spec": map[string]any{"template": template}})
}

// rollOutCrash rolls out a version that crashes, and undoes that when a pod has been restarted
// twice.
func (c *cluster) rollOutCrash(ctx context.Context) error {
	began := now()
	if err := c.setRevision(ctx, crashRevision); err != nil {
		return err
	}
	if err := await(ctx, "the crashes", func() error {
		pods, err := c.listPods(ctx)
		if err == nil && !slices.ContainsFunc(pods, func(p podObject) bool {
			return p.Metadata.Annotations[revisionAnnotation] == crashRevision && p.restartCount() >= 2
		}) {
			return errors.New("no pod has been restarted twice")
		}
		return err
	}); err != nil {
		return err
	}
	if err := c.setRevision(ctx, c.revision); err != nil {
		return err
	}
	if err := c.awaitPods(ctx, c.replicas); err != nil {
		return err
	}
	return c.checkLeaderSince(began)
}

// shrink scales to 16 pods, then to 9 so that all seven voters end at once, and then back.
func (c *cluster) shrink(ctx context.Context) error {
	began := now()
	if err := c.scale(ctx, 16); err != nil {
		return err
	}
	var voters []string
	if err := await(ctx, "seven voters", func() (err error) {
		voters, err = c.voters(ctx)
		if err == nil && len(voters) != 7 {
			return fmt.Errorf("the voters are %q", voters)
		}
		return err
	}); err != nil {
		return err
	}
	first := map[string]any{"annotations": map[string]string{"controller.kubernetes.io/pod-deletion-cost": "-1"}}
	for _, name := range voters {
		if err := c.api.patch(ctx, defaultObjects+"/pods/"+name, mergeType, map[string]any{"metadata": first}); err != nil {
			return err
		}
	}
	if err := c.scale(ctx, 9); err != nil {
		return err
	}
	pods, err := c.listPods(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(pods, func(p podObject) bool { return slices.Contains(voters, p.Metadata.Name) }) {
		return errors.New("the controller has kept a voter, although its deletion cost is the lowest")
	}
	if err := c.scale(ctx, c.replicas); err != nil {
		return err
	}
	return c.checkLeaderSince(began)
}

// voters returns the names of the pods that are voters, according to the first pod.
func (c *cluster) voters(ctx context.Context) (names []string, err error) {
	pods, err := c.listPods(ctx)
	if err != nil {
		return nil, err
	}
	text, err := c.kubelet.findPod(pods[0].Metadata.UID).exec("/bin/chubby", "members", "--json")
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(text) {
		var m struct {
			ID    string
			Voter bool
		}
		if err := json.Unmarshal([]byte(line), &m); err != nil {
			return nil, err
		}
		if m.Voter {
			names = append(names, m.ID)
		}
	}
	return names, nil
}

// checkLeaderSince fails if nobody led for longer than a hand-over takes.
func (c *cluster) checkLeaderSince(began time.Duration) error {
	_, longest, err := c.periods.summarizeSince(began)
	if err == nil && longest > handOverMax {
		return fmt.Errorf("nobody led for %.1f s", longest.Seconds())
	}
	return err
}
