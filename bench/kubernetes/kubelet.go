//go:build linux

package main

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
)

// kubelet stands in for the kubelets of all nodes. It starts a process for each scheduled pod,
// probes the process, reports its state, and ends it when the pod is deleted.
type kubelet struct {
	api     *api
	dir     string
	image   map[string]string // the files in each pod's /bin, from name to path on this machine
	entry   string            // the image's entry point
	periods *periods

	wg sync.WaitGroup

	mu           sync.Mutex
	pods         map[string]*pod // by UID
	sandboxCount int
}

// addNode registers a machine, and keeps it ready.
func (k *kubelet) addNode(ctx context.Context, name string) error {
	room := map[string]string{"cpu": "4", "memory": "8Gi", "pods": "20", "ephemeral-storage": "10Gi"}
	ready := func() []condition {
		now := time.Now().UTC().Format(time.RFC3339)
		return []condition{{Type: "Ready", Status: "True", LastHeartbeatTime: now}}
	}
	if err := k.api.create(ctx, core+"/nodes", map[string]any{
		"apiVersion": "v1", "kind": "Node",
		"metadata": map[string]any{"name": name, "labels": map[string]string{"kubernetes.io/hostname": name}},
		"status":   map[string]any{"capacity": room, "allocatable": room, "conditions": ready()},
	}); err != nil {
		return err
	}
	k.wg.Go(func() {
		for {
			select {
			case <-time.After(10 * time.Second):
			case <-ctx.Done():
				return
			}
			if err := k.api.patch(ctx, core+"/nodes/"+name+"/status", strategicType,
				map[string]any{"status": map[string]any{"conditions": ready()}}); err != nil && ctx.Err() == nil {
				fmt.Println("heartbeat of", name, err)
			}
		}
	})
	return nil
}

// run starts and ends pods as the API server says. When ctx ends, it kills them all.
func (k *kubelet) run(ctx context.Context) {
	for ctx.Err() == nil {
		var list struct{ Items []podObject }
		if err := k.api.get(ctx, defaultObjects+"/pods", &list); err == nil {
			k.syncPods(ctx, list.Items)
		} else if ctx.Err() == nil {
			fmt.Println("kubelet:", err)
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	k.wg.Wait()
}

func (k *kubelet) syncPods(ctx context.Context, objects []podObject) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, o := range objects {
		p := k.pods[o.Metadata.UID]
		if p == nil && o.Spec.NodeName != "" {
			p = &pod{kubelet: k, object: o, deleted: make(chan struct{})}
			k.pods[o.Metadata.UID] = p
			n := k.sandboxCount
			k.sandboxCount++
			k.wg.Go(func() { p.run(ctx, n) })
		}
		if p != nil && o.Metadata.DeletionTimestamp != nil {
			p.deleteOnce.Do(func() {
				p.graceSeconds = o.Metadata.DeletionGracePeriodSeconds
				close(p.deleted)
			})
		}
	}
}

// findPod returns the pod with this UID, or nil if it has not been started.
func (k *kubelet) findPod(uid string) *pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.pods[uid]
}

// pod is a process in a sandbox of its own.
type pod struct {
	kubelet *kubelet
	object  podObject
	sandbox *sandbox
	env     []string
	process atomic.Pointer[child.Process] // the process of the last start

	deleteOnce   sync.Once
	deleted      chan struct{} // closed by kubelet.syncPods, after it has set graceSeconds
	graceSeconds int           // the grace period of the deletion
}

// run runs the pod until it is deleted, and then removes it from the API server. n is its number
// among all pods.
func (p *pod) run(ctx context.Context, n int) {
	name := p.object.Metadata.Name
	err := p.prepareSandbox(ctx, n)
	if p.sandbox != nil {
		defer p.sandbox.Close()
	}
	if err == nil {
		err = p.supervise(ctx)
	}
	if err != nil && ctx.Err() == nil {
		fmt.Printf("%s cannot start: %v\n", name, err)
	}
	select {
	case <-p.deleted:
	case <-ctx.Done():
		return
	}
	now := map[string]any{"gracePeriodSeconds": 0, "preconditions": map[string]string{"uid": p.object.Metadata.UID}}
	err = p.kubelet.api.do(ctx, http.MethodDelete, defaultObjects+"/pods/"+name, jsonType, now, nil)
	if err != nil && ctx.Err() == nil && !hasStatus(err, http.StatusNotFound) {
		fmt.Println("kubelet:", err)
	}
}

// supervise starts the pod's program, and restarts it whenever it ends, until the pod is deleted.
func (p *pod) supervise(ctx context.Context) error {
	name, pause := p.object.Metadata.Name, 10*time.Second
	for restarts := 0; ; restarts++ {
		process, err := p.startProcess(restarts)
		if err != nil {
			return err
		}
		probing, stop := context.WithCancel(ctx)
		sick := make(chan string, 1)
		var wg sync.WaitGroup
		wg.Go(func() { p.runProbes(probing, restarts, sick) })
		var crash <-chan time.Time
		if p.object.Metadata.Annotations[revisionAnnotation] == crashRevision {
			crash = time.After(crashAfter)
		}
		over := false
		select {
		case <-process.Done:
		case <-crash:
			p.kubelet.periods.recordExit(name)
			process.Kill()
		case why := <-sick:
			fmt.Printf("%s is restarted: %s\n", name, why)
			p.terminate(ctx, process, p.object.Spec.TerminationGracePeriodSeconds)
		case <-p.deleted:
			over = true
			p.terminate(ctx, process, p.graceSeconds)
		case <-ctx.Done():
			p.terminate(ctx, process, 0)
		}
		stop()
		wg.Wait()
		if over || ctx.Err() != nil {
			return nil
		}
		fmt.Printf("%s has ended: %v\n", name, process.Cmd.ProcessState)
		p.reportStatus(ctx, restarts, false, false)
		if restarts == 0 {
			continue // the first restart comes at once
		}
		select {
		case <-time.After(pause):
		case <-p.deleted:
			return nil
		case <-ctx.Done():
			return nil
		}
		pause = min(2*pause, 5*time.Minute)
	}
}

// terminate sends SIGTERM to the program after its preStop hook, and kills it after the grace period
// or when ctx ends.
func (p *pod) terminate(ctx context.Context, process *child.Process, seconds int) {
	if hooks := p.object.Spec.Containers[0].Lifecycle; hooks != nil {
		sleep := min(hooks.PreStop.Sleep.Seconds, seconds)
		seconds -= sleep
		select {
		case <-time.After(time.Duration(sleep) * time.Second):
		case <-process.Done:
		case <-ctx.Done():
		}
	}
	_ = process.Signal(syscall.SIGTERM)
	select {
	case <-process.Done:
		return
	case <-time.After(time.Duration(seconds) * time.Second):
		if ctx.Err() == nil {
			fmt.Printf("%s does not end within %d s, and is killed\n", p.object.Metadata.Name, seconds)
		}
	case <-ctx.Done():
	}
	process.Kill()
}

// prepareSandbox makes the pod's sandbox, with its volumes and variables.
func (p *pod) prepareSandbox(ctx context.Context, n int) (err error) {
	o, c, k := &p.object, &p.object.Spec.Containers[0], p.kubelet
	hooks := c.Lifecycle
	if len(o.Spec.Containers) != 1 || hooks != nil && (hooks.PostStart != nil || hooks.PreStop.Sleep.Seconds == 0) {
		return errors.New("more than one container, or a hook but a sleep in preStop: this program has no such pods")
	}
	host := cmp.Or(o.Spec.Hostname, o.Metadata.Name)
	p.sandbox, err = newSandbox(n, host, filepath.Join(k.dir, "pods", o.Metadata.UID), k.image)
	if err != nil {
		return err
	}
	full := host
	if o.Spec.Subdomain != "" {
		full = host + "." + o.Spec.Subdomain + ".default." + domain + "\t" + host
	}
	if err := errors.Join(p.sandbox.writeFile("/etc/resolv.conf", resolvConf),
		p.sandbox.writeFile("/etc/hosts", "127.0.0.1\tlocalhost\n"+p.sandbox.Addr+"\t"+full+"\n")); err != nil {
		return err
	}
	for _, m := range c.VolumeMounts {
		dir, err := p.prepareVolume(ctx, m.Name)
		if err != nil {
			return fmt.Errorf("volume %s: %w", m.Name, err)
		}
		if err := p.sandbox.mount(dir, m.MountPath); err != nil {
			return err
		}
	}
	known := make(map[string]string)
	for _, v := range c.Env {
		value := variableReference.ReplaceAllStringFunc(v.Value, func(ref string) string {
			if value, ok := known[ref[2:len(ref)-1]]; ok {
				return value
			}
			return ref
		})
		if v.ValueFrom != nil {
			if v.ValueFrom.FieldRef == nil {
				return fmt.Errorf("%s comes from something that this program does not know", v.Name)
			}
			switch field := v.ValueFrom.FieldRef.FieldPath; field {
			case "metadata.name":
				value = o.Metadata.Name
			case "metadata.labels['topology.kubernetes.io/zone']":
				value = o.Metadata.Labels["topology.kubernetes.io/zone"]
			case "status.podIP":
				value = p.sandbox.Addr
			default:
				return fmt.Errorf("%s comes from %s, which this program does not know", v.Name, field)
			}
		}
		known[v.Name] = value
		p.env = append(p.env, v.Name+"="+value)
	}
	return nil
}

// variableReference matches $(NAME), which refers to an earlier variable of the container.
var variableReference = regexp.MustCompile(`\$\((\w+)\)`)

// prepareVolume makes the directory of a volume, and returns it. The directory belongs to the pod's
// fsGroup.
func (p *pod) prepareVolume(ctx context.Context, name string) (string, error) {
	group := int(p.object.Spec.SecurityContext.FSGroup)
	for _, v := range p.object.Spec.Volumes {
		dir := filepath.Join(p.sandbox.root+".volumes", name)
		switch {
		case v.Name != name:
			continue
		case v.PersistentVolumeClaim != nil:
			var claim struct{ Spec struct{ VolumeName string } }
			claimPath := defaultObjects + "/persistentvolumeclaims/" + v.PersistentVolumeClaim.ClaimName
			if err := p.kubelet.api.get(ctx, claimPath, &claim); err != nil {
				return "", err
			}
			var volume struct {
				Spec struct{ HostPath struct{ Path string } }
			}
			if err := p.kubelet.api.get(ctx, core+"/persistentvolumes/"+claim.Spec.VolumeName, &volume); err != nil {
				return "", err
			}
			dir = volume.Spec.HostPath.Path
		case v.Secret == nil && v.EmptyDir == nil:
			return "", errors.New("of a kind that this program does not know")
		}
		if err := os.MkdirAll(dir, 0o770); err != nil {
			return "", err
		}
		if v.Secret != nil {
			var secret struct{ Data map[string]string }
			if err := p.kubelet.api.get(ctx, defaultObjects+"/secrets/"+v.Secret.SecretName, &secret); err != nil {
				return "", err
			}
			for key, value := range secret.Data {
				text, err := base64.StdEncoding.DecodeString(value)
				if err != nil {
					return "", err
				}
				file := filepath.Join(dir, key)
				if err := errors.Join(os.WriteFile(file, text, 0o440), os.Chown(file, 0, group)); err != nil {
					return "", err
				}
			}
		}
		return dir, errors.Join(os.Chown(dir, 0, group), os.Chmod(dir, 0o770|os.ModeSetgid))
	}
	return "", errors.New("missing")
}

// startProcess starts the pod's program. Its standard error goes into a log file, and its reports
// of leadership go to kubelet.periods.
func (p *pod) startProcess(restarts int) (*child.Process, error) {
	c, name := p.object.Spec.Containers[0], p.object.Metadata.Name
	words := append([]string{p.kubelet.entry}, c.Args...)
	if len(c.Command) > 0 {
		words = append(append([]string{}, c.Command...), c.Args...)
	}
	process, err := child.Start(p.newCommand(words), child.Options{
		Log:    filepath.Join(p.kubelet.dir, fmt.Sprintf("%s.%s.%d.log", name, p.object.Metadata.UID[:8], restarts)),
		Enter:  p.sandbox.enter,
		OnLine: func(line string) { p.kubelet.periods.recordLine(name, line) },
		OnExit: func(error) { p.kubelet.periods.recordExit(name) },
	})
	if err == nil {
		p.process.Store(process)
	}
	return process, err
}

// newCommand returns a command that runs a program of the image with the pod's variables, root
// directory and user.
func (p *pod) newCommand(words []string) *exec.Cmd {
	as := p.object.Spec.SecurityContext
	return &exec.Cmd{
		Path: words[0],
		Args: words,
		Env:  append([]string{"PATH=/bin", "HOSTNAME=" + p.object.Metadata.Name}, p.env...),
		Dir:  "/",
		SysProcAttr: &syscall.SysProcAttr{Chroot: p.sandbox.root, Credential: &syscall.Credential{
			Uid: as.RunAsUser, Gid: as.RunAsGroup, Groups: []uint32{as.FSGroup},
		}},
	}
}

// exec runs a program in the pod and returns its output, as kubectl exec does.
func (p *pod) exec(words ...string) (string, error) {
	out, err := child.Output(p.newCommand(words), p.sandbox.enter)
	if err != nil {
		err = fmt.Errorf("%s: %w", p.object.Metadata.Name, err)
	}
	return out, err
}

// runProbes probes the program as the manifest says, and reports the results, until ctx ends. If
// the program must be restarted, it sends the reason to sick.
func (p *pod) runProbes(ctx context.Context, restarts int, sick chan<- string) {
	c := &p.object.Spec.Containers[0]
	started, ready := c.StartupProbe == nil, false
	p.reportStatus(ctx, restarts, started, started && c.ReadinessProbe == nil)
	for successes, failures := range p.probeResults(ctx, c.StartupProbe) {
		if failures >= c.StartupProbe.FailureThreshold {
			sick <- "its startup probe fails"
			return
		}
		if successes >= c.StartupProbe.SuccessThreshold {
			p.reportStatus(ctx, restarts, true, c.ReadinessProbe == nil)
			break
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for _, failures := range p.probeResults(ctx, c.LivenessProbe) {
			if failures >= c.LivenessProbe.FailureThreshold {
				sick <- "its liveness probe fails"
				return
			}
		}
	})
	for successes, failures := range p.probeResults(ctx, c.ReadinessProbe) {
		now := successes >= c.ReadinessProbe.SuccessThreshold || ready && failures < c.ReadinessProbe.FailureThreshold
		if now != ready {
			ready = now
			p.reportStatus(ctx, restarts, true, ready)
		}
	}
}

// probeResults runs a probe until ctx ends, and yields how often it has succeeded or failed in a
// row. It yields nothing for a nil probe.
func (p *pod) probeResults(ctx context.Context, b *probe) iter.Seq2[int, int] {
	return func(yield func(successes, failures int) bool) {
		if b == nil {
			return
		}
		port := fmt.Sprint(b.HTTPGet.Port)
		for _, named := range p.object.Spec.Containers[0].Ports {
			if named.Name == port {
				port = fmt.Sprint(named.ContainerPort)
			}
		}
		url := "http://" + p.sandbox.Addr + ":" + port + b.HTTPGet.Path
		wait := time.Duration(b.InitialDelaySeconds) * time.Second
		for successes, failures := 0, 0; ; wait = time.Duration(b.PeriodSeconds) * time.Second {
			select {
			case <-time.After(wait):
			case <-ctx.Done():
				return
			}
			if _, err := getPage(ctx, url, time.Duration(b.TimeoutSeconds)*time.Second); ctx.Err() != nil {
				return
			} else if err == nil {
				successes, failures = successes+1, 0
			} else {
				successes, failures = 0, failures+1
			}
			if !yield(successes, failures) {
				return
			}
		}
	}
}

// getPage requests a page over a new connection, as a probe does.
func getPage(ctx context.Context, url string, timeout time.Duration) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	if r.StatusCode >= 400 {
		return nil, errors.New(r.Status)
	}
	return io.ReadAll(r.Body)
}

// reportStatus sends the pod's state to the API server.
func (p *pod) reportStatus(ctx context.Context, restarts int, started, ready bool) {
	now := time.Now().UTC().Format(time.RFC3339)
	yes := map[bool]string{true: "True", false: "False"}
	c := p.object.Spec.Containers[0]
	err := p.kubelet.api.patch(ctx, defaultObjects+"/pods/"+p.object.Metadata.Name+"/status", strategicType, map[string]any{
		"metadata": map[string]string{"uid": p.object.Metadata.UID}, // so that no later pod with this name is changed
		"status": map[string]any{
			"phase":     "Running",
			"podIP":     p.sandbox.Addr,
			"podIPs":    []any{map[string]string{"ip": p.sandbox.Addr}},
			"startTime": now,
			"conditions": []condition{
				{Type: "Initialized", Status: "True", LastTransitionTime: now},
				{Type: "ContainersReady", Status: yes[ready], LastTransitionTime: now},
				{Type: "Ready", Status: yes[ready], LastTransitionTime: now},
			},
			"containerStatuses": []any{map[string]any{
				"name": c.Name, "image": c.Image, "imageID": "",
				"restartCount": restarts, "started": started, "ready": ready,
				"state": map[string]any{"running": map[string]string{"startedAt": now}},
			}},
		},
	})
	if err != nil && ctx.Err() == nil && !hasStatus(err, http.StatusNotFound) {
		fmt.Println("kubelet:", err)
	}
}
