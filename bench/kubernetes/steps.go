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

	"github.com/chubbygo/chubby/internal/config/credential"
)

// cluster is Kubernetes, with the pods of one manifest at a time.
type cluster struct {
	api     *api
	kubelet *kubelet
	periods periods
	dir     string
	wg      sync.WaitGroup // of all that ends with the run's context

	controller string // the path of the StatefulSet or Deployment
	keeps      bool   // the pods have volumes
	files      int    // that should be in the cell
	form       string // of the pods, by their last update
}

const (
	replicas = 3 // in the manifests
	machines = 4
	office   = "office" // the machine of the workers, which is never drained
)

// prepare makes machines, volumes and names.
func (c *cluster) prepare(ctx context.Context, cache time.Duration) error {
	if err := await(ctx, "the namespace default", func() error { return c.api.get(ctx, defaultObjects, nil) }); err != nil {
		return err
	}
	for i := range machines {
		if err := c.kubelet.addNode(ctx, machine(i)); err != nil {
			return err
		}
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
	if err := c.kubelet.addNode(ctx, office); err != nil {
		return err
	}
	if err := c.cordon(ctx, office, true); err != nil {
		return err
	}
	conn, err := net.ListenPacket("udp", bridgeAddr+":53")
	if err != nil {
		return err
	}
	dns := &names{api: c.api, cache: cache, known: make(map[string]record)}
	dns.serve(ctx, &c.wg, conn)
	c.wg.Go(func() { c.kubelet.run(ctx) })
	return nil
}

func machine(i int) string { return fmt.Sprintf("machine-%d", i) }

var secretLine = regexp.MustCompile(`secretName: ([\w-]+)`)

// steps are what can be done to the pods.
var steps = map[string]func(*cluster, context.Context) error{
	"update": (*cluster).update,
	"drain":  (*cluster).drainTwo,
	"kill":   (*cluster).kill,
	"scale":  (*cluster).restart,
	"crash":  (*cluster).rollOutCrash,
	"shrink": (*cluster).shrink,
}

// deploymentOnly are the steps that a StatefulSet skips.
var deploymentOnly = []string{"crash", "shrink"}

// try applies a manifest, and does to its pods what the options say.
func (c *cluster) try(ctx context.Context, file string, o options) error {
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
	// Where the cell is a service, clients lead. Without volumes it is inside a service, which leads itself.
	c.form, c.files, c.keeps = "", 0, strings.Contains(manifest, "\nkind: StatefulSet\n")
	c.kubelet.entry = "/bin/" + serviceName
	clients := c.keeps || o.clients
	if clients {
		c.kubelet.entry = "/bin/chubby"
	}
	if err := c.step(ctx, "start", func(c *cluster, ctx context.Context) (err error) {
		if c.controller, err = c.api.apply(ctx, manifest); err != nil {
			return err
		}
		if clients {
			for i := range 2 {
				if err := c.addWorker(ctx, fmt.Sprintf("worker-%d", i), secret[1]); err != nil {
					return err
				}
			}
		}
		return c.settled(ctx, replicas)
	}); err != nil {
		return err
	}
	for range o.rounds {
		for _, name := range o.steps {
			if c.keeps && slices.Contains(deploymentOnly, name) {
				continue
			}
			if err := c.step(ctx, name, steps[name]); err != nil {
				return err
			}
		}
	}
	return c.clear(ctx)
}

// step does something to the pods, and then judges the cell.
func (c *cluster) step(ctx context.Context, what string, do func(*cluster, context.Context) error) error {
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
	leaders, longest, err := c.periods.since(began)
	fmt.Printf("  %-7s ready after %5.1f s; %d led, at last %s; longest time without a leader %.2f s\n",
		what+":", ready.Seconds(), leaders, leader, longest.Seconds())
	if err := errors.Join(err, c.write(ctx)); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// write finds all files that were written, and writes one more.
func (c *cluster) write(ctx context.Context) error {
	pods, err := c.pods(ctx)
	if err != nil {
		return err
	}
	p := c.kubelet.find(pods[0].Metadata.UID)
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

// addWorker starts a pod that is a client of the cell. In the manifests the Service has the same name as the secret.
func (c *cluster) addWorker(ctx context.Context, name, secret string) error {
	return c.api.create(ctx, defaultObjects+"/pods", map[string]any{
		"apiVersion": "v1", "kind": "Pod", "metadata": map[string]string{"name": name},
		"spec": map[string]any{
			"nodeName": office,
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

// pods are those of the manifest. If one of them leads, it comes first.
func (c *cluster) pods(ctx context.Context) ([]podObject, error) {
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

// settled waits until there are n pods, all in their newest form and ready, and no others. The controller's own summary may be older
// than what was just done to a pod.
func (c *cluster) settled(ctx context.Context, n int) error {
	return await(ctx, "the pods", func() error {
		pods, err := c.pods(ctx)
		if err != nil {
			return err
		}
		ready := 0
		for _, p := range pods {
			if p.ready() && p.Metadata.Annotations[formName] == c.form {
				ready++
			}
		}
		if ready != n || len(pods) != n {
			return fmt.Errorf("%d pods, of which %d are new and ready, in place of %d", len(pods), ready, n)
		}
		return nil
	})
}

// formName is the annotation of pods that an update changes.
const formName = "bench/form"

// update has all pods replaced, as kubectl rollout restart does.
func (c *cluster) update(ctx context.Context) error {
	c.form = strconv.FormatInt(int64(now()), 10)
	if err := c.setForm(ctx, c.form); err != nil {
		return err
	}
	return c.settled(ctx, replicas)
}

// kill kills the process of a pod, which is restarted where it is.
func (c *cluster) kill(ctx context.Context) error {
	pods, err := c.pods(ctx)
	if err != nil {
		return err
	}
	killed := pods[0]
	if err := c.kubelet.find(killed.Metadata.UID).process.Load().Kill(); err != nil {
		return err
	}
	if err := await(ctx, "the restart of "+killed.Metadata.Name, func() error {
		var p podObject
		if err := c.api.get(ctx, defaultObjects+"/pods/"+killed.Metadata.Name, &p); err != nil {
			return err
		}
		if p.restarts() == killed.restarts() {
			return errors.New("not restarted")
		}
		return nil
	}); err != nil {
		return err
	}
	return c.settled(ctx, replicas)
}

func (c *cluster) scale(ctx context.Context, n int) error {
	if err := c.api.patch(ctx, c.controller+"/scale", mergeType, map[string]any{"spec": map[string]int{"replicas": n}}); err != nil {
		return err
	}
	return c.settled(ctx, n)
}

func (c *cluster) restart(ctx context.Context) error {
	if err := c.scale(ctx, 0); err != nil {
		return err
	}
	if !c.keeps {
		c.files = 0
	}
	return c.scale(ctx, replicas)
}

func (c *cluster) cordon(ctx context.Context, machine string, closed bool) error {
	return c.api.patch(ctx, core+"/nodes/"+machine, mergeType, map[string]any{"spec": map[string]bool{"unschedulable": closed}})
}

// drainTwo drains two machines with a pod each at once, as kubectl drain does. The second must wait for the PodDisruptionBudget.
func (c *cluster) drainTwo(ctx context.Context) error {
	pods, err := c.pods(ctx)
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
		case is(err, http.StatusTooManyRequests):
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
	if err := c.settled(ctx, replicas); err != nil {
		return err
	}
	for _, node := range drained {
		if err := c.cordon(ctx, node, false); err != nil {
			return err
		}
	}
	return nil
}

// clear deletes the pods of a manifest, so that the next one has the machines for itself.
func (c *cluster) clear(ctx context.Context) error {
	if err := c.scale(ctx, 0); err != nil {
		return err
	}
	for i := range 2 {
		if err := c.api.do(ctx, http.MethodDelete, defaultObjects+"/pods/"+fmt.Sprintf("worker-%d", i), jsonType, nil, nil); err != nil && !is(err, http.StatusNotFound) {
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
