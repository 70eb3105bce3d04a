//go:build linux

// Kubernetes runs the manifests of examples/kubernetes under the API server, the controllers and
// the scheduler of Kubernetes. Pods are processes in networks of their own. It updates, drains and
// scales them, and watches who leads. See README.md.
//
// Usage, as root, from the root of the repository:
//
//	go run ./bench/kubernetes [-bin directory] [-rounds 1] [-steps update,drain,...]
//		[-clients] [-cache 0s] [-keep] [manifest ...]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
)

// insideName is the name under which this program runs in its own namespaces.
const insideName = "inside"

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var err error
	switch filepath.Base(os.Args[0]) {
	case serviceName:
		err = runService(ctx)
	case workerName:
		err = runWorker(ctx)
	case insideName:
		err = runInside(ctx)
	default:
		err = runOutside(ctx)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "kubernetes:", err)
		os.Exit(1)
	}
}

// options are the command line's flags and arguments.
type options struct {
	bin       string
	rounds    int
	steps     []string
	clients   bool
	inside    bool
	replicas  int
	surge     int
	ready     time.Duration
	cache     time.Duration
	keep      bool
	manifests []string
}

func parseFlags() (options, error) {
	var o options
	flag.StringVar(&o.bin, "bin", "",
		"`directory` with etcd, kube-apiserver, kube-controller-manager and kube-scheduler; default: they are on PATH")
	flag.IntVar(&o.rounds, "rounds", 1, "how often the steps are gone through with each manifest")
	all := flag.String("steps", "update,drain,kill,quorum,crash,shrink,scale", "what is done to the pods, in this order")
	flag.BoolVar(&o.clients, "clients", false, "the Deployment's pods run chubby serve, too, and clients lead")
	flag.BoolVar(&o.inside, "inside", false, "the StatefulSet's pods run the service, too, and lead themselves")
	flag.IntVar(&o.replicas, "replicas", manifestReplicas, "how many pods there are after the start, 3 to 16")
	flag.IntVar(&o.surge, "surge", 1, "maxSurge of the Deployment; with 0, one pod may be unavailable")
	flag.DurationVar(&o.ready, "ready", -1, "minReadySeconds; if negative, as in the manifest")
	flag.DurationVar(&o.cache, "cache", 0, "how long the DNS gives the same answer")
	flag.BoolVar(&o.keep, "keep", false, "keep the logs of all programs also when nothing is wrong")
	flag.Parse()
	o.manifests = flag.Args()
	if len(o.manifests) == 0 {
		o.manifests = []string{"examples/kubernetes/chubby.yaml", "examples/kubernetes/deployment.yaml"}
	}
	if o.replicas < manifestReplicas || o.replicas > 16 || o.surge < 0 {
		return o, errors.New("use -replicas 3 to 16, and a -surge that is not negative")
	}
	o.steps = strings.Split(*all, ",")
	for _, name := range o.steps {
		if steps[name] == nil {
			return o, fmt.Errorf("-steps: there is no %q, but update, drain, kill, quorum, crash, shrink and scale", name)
		}
	}
	return o, nil
}

// runOutside builds the pods' programs, and runs this program again in namespaces of its own. All
// processes, networks and mounts in these namespaces end with that program, however it ends.
func runOutside(ctx context.Context) error {
	o, err := parseFlags()
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return errors.New("this makes networks, mounts and users for pods: run it as root")
	}
	if _, err := findServers(o.bin); err != nil {
		return err
	}
	if _, err := exec.LookPath("ip"); err != nil {
		return fmt.Errorf("%w: it is in the package iproute2", err)
	}
	dir, err := os.MkdirTemp("", "chubby-kubernetes-")
	if err != nil {
		return err
	}
	keep := o.keep
	defer func() {
		if keep {
			fmt.Println("the logs are in", dir)
		} else if err := os.RemoveAll(dir); err != nil {
			fmt.Println(err)
		}
	}()
	if err := os.Chmod(dir, 0o755); err != nil { // the pods' users must be able to enter the directory
		return err
	}
	for name, pkg := range map[string]string{"chubby": "./cmd/chubby", insideName: "./bench/kubernetes"} {
		build := exec.CommandContext(ctx, "go", "build", "-o", filepath.Join(dir, name), pkg)
		build.Env = append(os.Environ(), "CGO_ENABLED=0") // as in the Dockerfile: nothing else is in the image
		build.Stdout, build.Stderr = os.Stdout, os.Stderr
		if err := build.Run(); err != nil {
			return fmt.Errorf("%w: run this in the root of the repository", err)
		}
	}
	cmd := exec.CommandContext(ctx, filepath.Join(dir, insideName), os.Args[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = os.Stdout, os.Stderr, netns.Isolated()
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	err = child.Run(cmd, child.Options{})
	keep = keep || err != nil
	return err
}

// runInside starts Kubernetes in the new namespaces, and tests the manifests.
func runInside(ctx context.Context) error {
	o, err := parseFlags()
	if err != nil {
		return err
	}
	if err := netns.BecomeRouter(); err != nil {
		return err
	}
	self, err := filepath.Abs(os.Args[0])
	if err != nil {
		return err
	}
	bin, err := findServers(o.bin)
	if err != nil {
		return err
	}
	if err := netns.AddBridge(); err != nil {
		return err
	}
	c := &cluster{dir: filepath.Dir(self), replicas: o.replicas}
	defer c.wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c.api, err = startControl(ctx, &c.wg, bin, c.dir)
	if err != nil {
		return err
	}
	c.kubelet = &kubelet{
		api:     c.api,
		dir:     c.dir,
		periods: &c.periods,
		pods:    make(map[string]*pod),
		image:   map[string]string{"chubby": filepath.Join(c.dir, "chubby"), serviceName: self, workerName: self},
	}
	if err := c.prepareCluster(ctx, o.cache); err != nil {
		return err
	}
	for _, manifest := range o.manifests {
		if err := c.testManifest(ctx, manifest, o); err != nil {
			return fmt.Errorf("%s: %w", manifest, err)
		}
	}
	return nil
}
