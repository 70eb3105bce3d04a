//go:build linux

package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// kubelet is that of all nodes: it starts a process for each pod that the scheduler has given to one, probes it, reports it, and
// ends it when the pod is deleted.
type kubelet struct {
	api     *api
	dir     string
	image   map[string]string // the files of /bin, by name
	entry   string            // the image's entry point
	periods *periods

	wg sync.WaitGroup

	mu     sync.Mutex
	pods   map[string]*pod // by UID
	places int
}

// addNode registers a machine, and keeps it ready.
func (k *kubelet) addNode(ctx context.Context, name string) error {
	room := map[string]string{"cpu": "4", "memory": "8Gi", "pods": "20", "ephemeral-storage": "10Gi"}
	ready := func() []condition {
		now := time.Now().UTC().Format(time.RFC3339)
		return []condition{{Type: "Ready", Status: "True", LastHeartbeatTime: now}}
	}
	if err := k.api.create(ctx, core+"/nodes", map[string]any{
		"apiVersion": "v1", "kind": "Node", "metadata": map[string]any{"name": name, "labels": map[string]string{"kubernetes.io/hostname": name}},
		"status": map[string]any{"capacity": room, "allocatable": room, "conditions": ready()},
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

// run looks after the pods until ctx ends, which kills them.
func (k *kubelet) run(ctx context.Context) {
	for ctx.Err() == nil {
		var list struct{ Items []podObject }
		if err := k.api.get(ctx, defaultObjects+"/pods", &list); err != nil {
			if ctx.Err() == nil {
				fmt.Println("kubelet:", err)
			}
		} else {
			k.sync(ctx, list.Items)
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	k.wg.Wait()
}

func (k *kubelet) sync(ctx context.Context, objects []podObject) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, o := range objects {
		p := k.pods[o.Metadata.UID]
		if p == nil && o.Spec.NodeName != "" {
			p = &pod{kubelet: k, object: o, deleted: make(chan struct{})}
			k.pods[o.Metadata.UID] = p
			n := k.places
			k.places++
			k.wg.Go(func() { p.run(ctx, n) })
		}
		if p != nil && o.Metadata.DeletionTimestamp != nil {
			p.delete.Do(func() {
				p.grace = o.Metadata.DeletionGracePeriodSeconds
				close(p.deleted)
			})
		}
	}
}

// find gives the pod with this UID, if its process has been started.
func (k *kubelet) find(uid string) *pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.pods[uid]
}

// pod is a process in a place of its own.
type pod struct {
	kubelet *kubelet
	object  podObject
	place   *place
	env     []string
	process atomic.Pointer[os.Process] // the newest

	delete  sync.Once
	deleted chan struct{} // closed by kubelet.sync, which sets grace before
	grace   int           // seconds
}

// run is the pod's life. n is its number among all pods.
func (p *pod) run(ctx context.Context, n int) {
	name := p.object.Metadata.Name
	err := p.prepare(ctx, n)
	if p.place != nil {
		defer p.place.close()
	}
	if err == nil {
		err = p.live(ctx)
	}
	if err != nil && ctx.Err() == nil {
		fmt.Printf("%s cannot start: %v\n", name, err)
	}
	select {
	case <-p.deleted:
	case <-ctx.Done():
		return
	}
	if err := p.kubelet.api.do(ctx, http.MethodDelete, defaultObjects+"/pods/"+name, jsonType,
		map[string]any{"gracePeriodSeconds": 0, "preconditions": map[string]string{"uid": p.object.Metadata.UID}}, nil); err != nil && ctx.Err() == nil && !is(err, http.StatusNotFound) {
		fmt.Println("kubelet:", err)
	}
}

// live starts the program, and again whenever it has ended, until the pod is deleted.
func (p *pod) live(ctx context.Context) error {
	name, pause := p.object.Metadata.Name, 10*time.Second
	for restarts := 0; ; restarts++ {
		cmd, exited, err := p.start(restarts)
		if err != nil {
			return err
		}
		probing, stop := context.WithCancel(ctx)
		sick := make(chan string, 1)
		var wg sync.WaitGroup
		wg.Go(func() { p.look(probing, restarts, sick) })
		var crash <-chan time.Time
		if p.object.Metadata.Annotations[formName] == crashForm {
			crash = time.After(crashAfter)
		}
		over := false
		select {
		case <-exited:
		case <-crash:
			_ = cmd.Process.Kill()
			<-exited
		case why := <-sick:
			fmt.Printf("%s is restarted: %s\n", name, why)
			p.end(ctx, cmd, exited, p.object.Spec.TerminationGracePeriodSeconds)
		case <-p.deleted:
			over = true
			p.end(ctx, cmd, exited, p.grace)
		case <-ctx.Done():
			p.end(ctx, cmd, exited, 0)
		}
		stop()
		wg.Wait()
		if over || ctx.Err() != nil {
			return nil
		}
		fmt.Printf("%s has ended: %v\n", name, cmd.ProcessState)
		p.report(ctx, restarts, false, false)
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

// end ends the program in good order, or kills it after the grace period or when ctx ends.
func (p *pod) end(ctx context.Context, cmd *exec.Cmd, exited chan struct{}, seconds int) {
	_ = cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-exited:
		return
	case <-time.After(time.Duration(seconds) * time.Second):
		if ctx.Err() == nil {
			fmt.Printf("%s does not end within %d s, and is killed\n", p.object.Metadata.Name, seconds)
		}
	case <-ctx.Done():
	}
	_ = cmd.Process.Kill()
	<-exited
}

// prepare makes the pod's place with its volumes and variables.
func (p *pod) prepare(ctx context.Context, n int) (err error) {
	o, c, k := &p.object, &p.object.Spec.Containers[0], p.kubelet
	if len(o.Spec.Containers) != 1 || c.Lifecycle != nil {
		return errors.New("more than one container, or hooks: this program has no such pods")
	}
	host := o.Spec.Hostname
	if host == "" {
		host = o.Metadata.Name
	}
	if p.place, err = newPlace(n, host, filepath.Join(k.dir, "pods", o.Metadata.UID), k.image); err != nil {
		return err
	}
	full := host
	if o.Spec.Subdomain != "" {
		full = host + "." + o.Spec.Subdomain + ".default." + domain + "\t" + host
	}
	if err := errors.Join(p.place.write("/etc/resolv.conf", resolvConf),
		p.place.write("/etc/hosts", "127.0.0.1\tlocalhost\n"+p.place.addr+"\t"+full+"\n")); err != nil {
		return err
	}
	for _, m := range c.VolumeMounts {
		dir, err := p.volume(ctx, m.Name)
		if err != nil {
			return fmt.Errorf("volume %s: %w", m.Name, err)
		}
		if err := p.place.mount(dir, m.MountPath); err != nil {
			return err
		}
	}
	known := make(map[string]string)
	for _, v := range c.Env {
		value := reference.ReplaceAllStringFunc(v.Value, func(ref string) string {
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
			case "status.podIP":
				value = p.place.addr
			default:
				return fmt.Errorf("%s comes from %s, which this program does not know", v.Name, field)
			}
		}
		known[v.Name] = value
		p.env = append(p.env, v.Name+"="+value)
	}
	return nil
}

// reference is one to a variable that stands earlier.
var reference = regexp.MustCompile(`\$\((\w+)\)`)

// volume gives the directory of a volume. It belongs to the pod's user, as with fsGroup.
func (p *pod) volume(ctx context.Context, name string) (string, error) {
	group := int(p.object.Spec.SecurityContext.FSGroup)
	for _, v := range p.object.Spec.Volumes {
		dir := filepath.Join(p.place.root+".volumes", name)
		switch {
		case v.Name != name:
			continue
		case v.PersistentVolumeClaim != nil:
			var claim struct{ Spec struct{ VolumeName string } }
			if err := p.kubelet.api.get(ctx, defaultObjects+"/persistentvolumeclaims/"+v.PersistentVolumeClaim.ClaimName, &claim); err != nil {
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

// start starts the pod's program. What it writes goes into a file, and what it says of its leadership to kubelet.periods.
func (p *pod) start(restarts int) (cmd *exec.Cmd, exited chan struct{}, err error) {
	c, name := p.object.Spec.Containers[0], p.object.Metadata.Name
	words := append([]string{p.kubelet.entry}, c.Args...)
	if len(c.Command) > 0 {
		words = append(append([]string{}, c.Command...), c.Args...)
	}
	cmd = p.command(words)
	log, err := os.Create(filepath.Join(p.kubelet.dir, fmt.Sprintf("%s.%s.%d.log", name, p.object.Metadata.UID[:8], restarts)))
	if err != nil {
		return nil, nil, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	cmd.Stdout, cmd.Stderr = w, log
	err = p.place.start(cmd, p.object.Spec.SecurityContext)
	log.Close()
	w.Close()
	if err != nil {
		r.Close()
		return nil, nil, err
	}
	p.process.Store(cmd.Process)
	exited = make(chan struct{})
	p.kubelet.wg.Go(func() {
		defer close(exited)
		for lines := bufio.NewScanner(r); lines.Scan(); {
			p.kubelet.periods.heard(name, lines.Text())
		}
		r.Close()
		_ = cmd.Wait()
		p.kubelet.periods.died(name)
	})
	return cmd, exited, nil
}

// command is a program of the image, with the variables of the pod.
func (p *pod) command(words []string) *exec.Cmd {
	return &exec.Cmd{Path: words[0], Args: words, Env: append([]string{"PATH=/bin", "HOSTNAME=" + p.object.Metadata.Name}, p.env...)}
}

// exec is kubectl exec.
func (p *pod) exec(words ...string) (string, error) {
	cmd := p.command(words)
	var out, complaint bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &complaint
	err := p.place.start(cmd, p.object.Spec.SecurityContext)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return "", fmt.Errorf("%s: %s: %w: %s", p.object.Metadata.Name, strings.Join(words, " "), err, strings.TrimSpace(complaint.String()))
	}
	return out.String(), nil
}

// look probes the program as the manifest says, and reports what it finds, until ctx ends. A reason to restart it goes to sick.
func (p *pod) look(ctx context.Context, restarts int, sick chan<- string) {
	c := &p.object.Spec.Containers[0]
	started, ready := c.StartupProbe == nil, false
	p.report(ctx, restarts, started, started && c.ReadinessProbe == nil)
	for successes, failures := range p.answers(ctx, c.StartupProbe) {
		if failures >= c.StartupProbe.FailureThreshold {
			sick <- "its startup probe fails"
			return
		}
		if successes >= c.StartupProbe.SuccessThreshold {
			p.report(ctx, restarts, true, c.ReadinessProbe == nil)
			break
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		for _, failures := range p.answers(ctx, c.LivenessProbe) {
			if failures >= c.LivenessProbe.FailureThreshold {
				sick <- "its liveness probe fails"
				return
			}
		}
	})
	for successes, failures := range p.answers(ctx, c.ReadinessProbe) {
		now := successes >= c.ReadinessProbe.SuccessThreshold || ready && failures < c.ReadinessProbe.FailureThreshold
		if now != ready {
			ready = now
			p.report(ctx, restarts, true, ready)
		}
	}
}

// answers asks a probe until ctx ends, and gives how often it has succeeded or failed in a row. Without a probe there are none.
func (p *pod) answers(ctx context.Context, b *probe) iter.Seq2[int, int] {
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
		url := "http://" + p.place.addr + ":" + port + b.HTTPGet.Path
		wait := time.Duration(b.InitialDelaySeconds) * time.Second
		for successes, failures := 0, 0; ; wait = time.Duration(b.PeriodSeconds) * time.Second {
			select {
			case <-time.After(wait):
			case <-ctx.Done():
				return
			}
			if err := get(ctx, url, time.Duration(b.TimeoutSeconds)*time.Second); ctx.Err() != nil {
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

// get asks for a page as a probe does.
func get(ctx context.Context, url string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode >= 400 {
		return errors.New(r.Status)
	}
	return nil
}

// report tells the API server of the pod's state.
func (p *pod) report(ctx context.Context, restarts int, started, ready bool) {
	now := time.Now().UTC().Format(time.RFC3339)
	yes := map[bool]string{true: "True", false: "False"}
	c := p.object.Spec.Containers[0]
	err := p.kubelet.api.patch(ctx, defaultObjects+"/pods/"+p.object.Metadata.Name+"/status", strategicType, map[string]any{
		"metadata": map[string]string{"uid": p.object.Metadata.UID}, // of no other pod with this name
		"status": map[string]any{
			"phase": "Running", "podIP": p.place.addr, "podIPs": []any{map[string]string{"ip": p.place.addr}}, "startTime": now,
			"conditions": []condition{
				{Type: "Initialized", Status: "True", LastTransitionTime: now},
				{Type: "ContainersReady", Status: yes[ready], LastTransitionTime: now},
				{Type: "Ready", Status: yes[ready], LastTransitionTime: now},
			},
			"containerStatuses": []any{map[string]any{
				"name": c.Name, "image": c.Image, "imageID": "", "restartCount": restarts, "started": started, "ready": ready,
				"state": map[string]any{"running": map[string]string{"startedAt": now}},
			}},
		},
	})
	if err != nil && ctx.Err() == nil && !is(err, http.StatusNotFound) {
		fmt.Println("kubelet:", err)
	}
}
