//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby/bench/internal/netns"
	"github.com/chubbygo/chubby/internal/config/credential"
)

// cluster is Kubernetes, with the pods of one manifest at a time.
type cluster struct {
	api      *api
	kubelet  *kubelet
	periods  periods
	dir      string
	replicas int            // how many pods there are between two steps
	wg       sync.WaitGroup // waits for all goroutines that end with the run's context

	controller string // the path of the StatefulSet or Deployment
	hasVolumes bool   // the pods have volumes
	files      int    // how many files the cell should have
	revision   string // the annotation that the last update gave the pods
}

const (
	manifestReplicas = 3 // the number of pods in both manifests
	movesMax         = 2 // how often an update may move the leadership
	machines         = 4
	workerMachine    = "office" // the machine of the workers, which is never drained
)

// prepareCluster creates the machines and volumes, and starts the DNS server and the kubelet.
func (c *cluster) prepareCluster(ctx context.Context, cache time.Duration) error {
	if err := await(ctx, "the namespace default", func() error { return c.api.get(ctx, defaultObjects, nil) }); err != nil {
		return err
	}
	for i := range machines {
		if err := c.kubelet.addNode(ctx, machineName(i)); err != nil {
			return err
		}
	}
	for i := range max(machines, c.replicas) {
		name := fmt.Sprintf("volume-%d", i)
		if err := c.api.create(ctx, core+"/persistentvolumes", map[string]any{
			"apiVersion": "v1", "kind": "PersistentVolume", "metadata": map[string]string{"name": name},
			"spec": map[string]any{
				"capacity": map[string]string{"storage": "2Gi"}, "accessModes": []string{"ReadWriteOnce"},
				"hostPath": map[string]string{"path": filepath.Join(c.dir, name)},
			},
		}); err != nil {
			return err
		}
	}
	if err := c.kubelet.addNode(ctx, workerMachine); err != nil {
		return err
	}
	if err := c.cordon(ctx, workerMachine, true); err != nil {
		return err
	}
	conn, err := net.ListenPacket("udp", netns.BridgeAddr+":53")
	if err != nil {
		return err
	}
	dns := &dnsServer{api: c.api, cache: cache, known: make(map[string]dnsRecord)}
	dns.serve(ctx, &c.wg, conn)
	c.wg.Go(func() { c.kubelet.run(ctx) })
	return nil
}

func machineName(i int) string { return fmt.Sprintf("machine-%d", i) }

var secretLine = regexp.MustCompile(`secretName: ([\w-]+)`)

// steps maps the names of the flag -steps to the actions on the pods.
var steps = map[string]func(*cluster, context.Context) error{
	"update": (*cluster).replaceAllPods,
	"drain":  (*cluster).drainTwo,
	"kill":   (*cluster).killPod,
	"scale":  (*cluster).scaleToZeroAndBack,
	"crash":  (*cluster).rollOutCrash,
	"shrink": (*cluster).shrink,
	"quorum": (*cluster).killQuorum,
}

// deploymentOnly are the steps that a StatefulSet skips.
var deploymentOnly = []string{"quorum", "crash", "shrink"}

// testManifest applies a manifest, and runs the steps that the options name.
func (c *cluster) testManifest(ctx context.Context, file string, o options) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	manifest := string(text)
	secret := secretLine.FindStringSubmatch(manifest)
	if secret == nil {
		return errors.New("no pod has a secret")
	}
	if err := c.api.create(ctx, defaultObjects+"/secrets", map[string]any{
		"apiVersion": "v1", "kind": "Secret", "metadata": map[string]string{"name": secret[1]},
		"stringData": map[string]string{"secret": credential.NewSecret()},
	}); err != nil {
		return err
	}
	fmt.Println(file)
	// With the StatefulSet, the cell is a separate service and two client pods compete for the
	// leadership. With the Deployment, the cell runs inside the application, whose own pods
	// compete.
	c.revision, c.files, c.hasVolumes = "", 0, strings.Contains(manifest, "\nkind: StatefulSet\n")
	c.kubelet.entry = "/bin/" + serviceName
	clients := c.hasVolumes && !o.inside || o.clients
	if clients {
		c.kubelet.entry = "/bin/chubby"
	}
	if err := c.runStep(ctx, "start", func(c *cluster, ctx context.Context) (err error) {
		c.controller, err = c.api.apply(ctx, manifest)
		if err != nil {
			return err
		}
		if err := c.setStrategy(ctx, o); err != nil {
			return err
		}
		if clients {
			for i := range 2 {
				if err := c.addWorker(ctx, fmt.Sprintf("worker-%d", i), secret[1]); err != nil {
					return err
				}
			}
		}
		if err := c.awaitPods(ctx, manifestReplicas); err != nil {
			return err
		}
		return c.scale(ctx, c.replicas)
	}); err != nil {
		return err
	}
	for range o.rounds {
		for _, name := range o.steps {
			if c.hasVolumes && slices.Contains(deploymentOnly, name) {
				continue
			}
			if err := c.runStep(ctx, name, steps[name]); err != nil {
				return err
			}
		}
	}
	return c.deleteAllPods(ctx)
}

// setStrategy changes how the controller replaces pods, as far as the options say so.
func (c *cluster) setStrategy(ctx context.Context, o options) error {
	spec := make(map[string]any)
	if o.ready >= 0 {
		spec["minReadySeconds"] = int(o.ready.Seconds())
	}
	if !c.hasVolumes {
		spec["strategy"] = map[string]any{
			"rollingUpdate": map[string]int{"maxSurge": o.surge, "maxUnavailable": 1 - min(o.surge, 1)},
		}
	}
	return c.api.patch(ctx, c.controller, mergeType, map[string]any{"spec": spec})
}

// runStep does something to the pods, and then checks the leaders and the cell's contents.
func (c *cluster) runStep(ctx context.Context, what string, do func(*cluster, context.Context) error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	began := now()
	if err := do(c, ctx); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	ready := now() - began
	var leader string
	if err := await(ctx, "a leader", func() (err error) { leader, err = c.periods.leader(); return err }); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	leaders, longest, err := c.periods.summarizeSince(began)
	moves := leaders - 1
	fmt.Printf("  %-7s ready after %5.1f s; %d moves, at last to %s; longest time without a leader %.2f s\n",
		what+":", ready.Seconds(), moves, leader, longest.Seconds())
	if what == "update" && moves > movesMax {
		err = errors.Join(err, fmt.Errorf("the leadership has moved %d times", moves))
	}
	if err := errors.Join(err, c.checkAndAddFile(ctx)); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// checkAndAddFile checks that the cell has all files of earlier steps, and writes one more.
func (c *cluster) checkAndAddFile(ctx context.Context) error {
	pods, err := c.listPods(ctx)
	if err != nil {
		return err
	}
	p := c.kubelet.findPod(pods[0].Metadata.UID)
	list, err := p.exec("/bin/chubby", "ls", "/")
	if err != nil {
		return err
	}
	if n := strings.Count(list, "step-"); n != c.files {
		return fmt.Errorf("%d files are left of %d: %q", n, c.files, list)
	}
	_, err = p.exec("/bin/chubby", "set", fmt.Sprintf("/step-%d", c.files), "done")
	c.files++
	return err
}

// addWorker starts a pod that is a client of the cell. In the manifests the Service has the same
// name as the secret.
func (c *cluster) addWorker(ctx context.Context, name, secret string) error {
	return c.api.create(ctx, defaultObjects+"/pods", map[string]any{
		"apiVersion": "v1", "kind": "Pod", "metadata": map[string]string{"name": name},
		"spec": map[string]any{
			"nodeName": workerMachine,
			"containers": []any{map[string]any{
				"name": name, "image": "chubby", "command": []string{"/bin/" + workerName},
				"env": []any{
					map[string]string{"name": "CHUBBY_ADDRS", "value": secret + ":8900"},
					map[string]string{"name": "CHUBBY_CELL", "value": "orders"},
					map[string]string{"name": "CHUBBY_SECRET_FILE", "value": "/secret/secret"},
				},
				"volumeMounts": []any{map[string]string{"name": "secret", "mountPath": "/secret"}},
			}},
			"volumes": []any{map[string]any{"name": "secret", "secret": map[string]string{"secretName": secret}}},
		},
	})
}

// listPods returns the pods of the manifest. If one of them leads, it comes first.
func (c *cluster) listPods(ctx context.Context) ([]podObject, error) {
	var list struct{ Items []podObject }
	if err := c.api.get(ctx, defaultObjects+"/pods?labelSelector=app", &list); err != nil {
		return nil, err
	}
	leader, _ := c.periods.leader()
	slices.SortStableFunc(list.Items, func(a, b podObject) int {
		switch leader {
		case a.Metadata.Name:
			return -1
		case b.Metadata.Name:
			return 1
		}
		return 0
	})
	return list.Items, nil
}

// awaitPods waits until there are exactly n pods, all ready and of the newest revision. It reads
// the pods, because the controller's own summary may be out of date.
func (c *cluster) awaitPods(ctx context.Context, n int) error {
	return await(ctx, "the pods", func() error {
		pods, err := c.listPods(ctx)
		if err != nil {
			return err
		}
		ready := 0
		for _, p := range pods {
			if p.isReady() && p.Metadata.Annotations[revisionAnnotation] == c.revision {
				ready++
			}
		}
		if ready != n || len(pods) != n {
			return fmt.Errorf("%d pods, of which %d are new and ready, in place of %d", len(pods), ready, n)
		}
		return nil
	})
}

// revisionAnnotation is the annotation of the pods that an update changes.
const revisionAnnotation = "bench/form"

// replaceAllPods has the controller replace all pods, as kubectl rollout restart does.
func (c *cluster) replaceAllPods(ctx context.Context) error {
	c.revision = strconv.FormatInt(int64(now()), 10)
	if err := c.setRevision(ctx, c.revision); err != nil {
		return err
	}
	// Wait for each pod separately, because a whole large update takes longer than awaitTimeout.
	for n := 1; n < c.replicas; n++ {
		if err := await(ctx, "the update", func() error {
			pods, err := c.listPods(ctx)
			pods = slices.DeleteFunc(pods, func(p podObject) bool {
				return p.Metadata.Annotations[revisionAnnotation] != c.revision
			})
			if err == nil && len(pods) < n {
				err = fmt.Errorf("only %d pods are new", len(pods))
			}
			return err
		}); err != nil {
			return err
		}
	}
	return c.awaitPods(ctx, c.replicas)
}

// killPod kills the process of a pod, and waits until the kubelet has restarted it.
func (c *cluster) killPod(ctx context.Context) error {
	pods, err := c.listPods(ctx)
	if err != nil {
		return err
	}
	killed := pods[0]
	c.periods.recordExit(killed.Metadata.Name)
	if err := c.kubelet.findPod(killed.Metadata.UID).process.Load().Signal(os.Kill); err != nil {
		return err
	}
	if err := await(ctx, "the restart of "+killed.Metadata.Name, func() error {
		var p podObject
		if err := c.api.get(ctx, defaultObjects+"/pods/"+killed.Metadata.Name, &p); err != nil {
			return err
		}
		if p.restartCount() == killed.restartCount() {
			return errors.New("not restarted")
		}
		return nil
	}); err != nil {
		return err
	}
	return c.awaitPods(ctx, c.replicas)
}

func (c *cluster) scale(ctx context.Context, n int) error {
	change := map[string]any{"spec": map[string]int{"replicas": n}}
	if err := c.api.patch(ctx, c.controller+"/scale", mergeType, change); err != nil {
		return err
	}
	return c.awaitPods(ctx, n)
}

func (c *cluster) scaleToZeroAndBack(ctx context.Context) error {
	if err := c.scale(ctx, 0); err != nil {
		return err
	}
	if !c.hasVolumes {
		c.files = 0
	}
	return c.scale(ctx, c.replicas)
}

func (c *cluster) cordon(ctx context.Context, machine string, closed bool) error {
	change := map[string]any{"spec": map[string]bool{"unschedulable": closed}}
	return c.api.patch(ctx, core+"/nodes/"+machine, mergeType, change)
}

// drainTwo drains two machines with a pod each at once, as kubectl drain does. The second must wait
// for the PodDisruptionBudget.
func (c *cluster) drainTwo(ctx context.Context) error {
	pods, err := c.listPods(ctx)
	if err != nil {
		return err
	}
	var drained []string
	var evicted []podObject
	for _, p := range pods {
		if node := p.Spec.NodeName; len(drained) < 2 && (len(drained) == 0 || drained[0] != node) {
			drained = append(drained, node)
		}
	}
	for _, node := range drained {
		if err := c.cordon(ctx, node, true); err != nil {
			return err
		}
		for _, p := range pods {
			if p.Spec.NodeName == node {
				evicted = append(evicted, p)
			}
		}
	}
	refusals := 0
	for len(evicted) > 0 {
		p := evicted[0]
		evicted = evicted[1:]
		err := c.api.create(ctx, defaultObjects+"/pods/"+p.Metadata.Name+"/eviction", map[string]any{
			"apiVersion": "policy/v1", "kind": "Eviction", "metadata": map[string]string{"name": p.Metadata.Name},
			"deleteOptions": map[string]any{"preconditions": map[string]string{"uid": p.Metadata.UID}},
		})
		switch {
		case hasStatus(err, http.StatusTooManyRequests):
			refusals++
			evicted = append(evicted, p)
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
				return ctx.Err()
			}
		case err != nil:
			return err
		}
	}
	if refusals == 0 {
		return errors.New("the PodDisruptionBudget has let two pods go at once")
	}
	if err := c.awaitPods(ctx, c.replicas); err != nil {
		return err
	}
	for _, node := range drained {
		if err := c.cordon(ctx, node, false); err != nil {
			return err
		}
	}
	return nil
}

// deleteAllPods deletes the pods of a manifest, so that the next manifest has the machines for
// itself.
func (c *cluster) deleteAllPods(ctx context.Context) error {
	if err := c.scale(ctx, 0); err != nil {
		return err
	}
	for i := range 2 {
		err := c.api.do(ctx, http.MethodDelete, defaultObjects+"/pods/"+fmt.Sprintf("worker-%d", i), jsonType, nil, nil)
		if err != nil && !hasStatus(err, http.StatusNotFound) {
			return err
		}
	}
	return await(ctx, "the end of the workers", func() error {
		if leader, err := c.periods.leader(); err == nil {
			return fmt.Errorf("%s still leads", leader)
		}
		return nil
	})
}
