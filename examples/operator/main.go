// Command operator is a Kubernetes operator whose replicas elect their leader with chubby. Only the
// leader runs a controller-runtime manager.
//
//	CHUBBY_EXPECT=1 go -C examples/operator run .
//	kubectl create configmap demo --from-literal a=1 --from-literal b=2
//	kubectl label configmap demo example.com/count-keys=true
//	kubectl get configmap demo -o jsonpath='{.metadata.annotations}'
//
// It uses the cluster of your kubeconfig. The last command shows the number of keys, and the fencing
// token of the leader that counted them. README.md says how to run three replicas, and when a
// Kubernetes Lease is the better choice.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/go-logr/logr"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/metrics"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
	chubbyprom "github.com/chubbygo/chubby/contrib/prometheus"
)

func main() {
	addr := flag.String("http", "127.0.0.1:8080", "`address` for metrics, probes and the status page")
	preferredZone := flag.String("preferred-zone", "", "`zone` in which the leader should run; a replica's own zone is CHUBBY_ZONE")
	flag.Parse()
	ctrl.SetLogger(logr.FromSlogHandler(slog.Default().Handler()))
	if err := run(ctrl.SetupSignalHandler(), *addr, *preferredZone); err != nil && !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}

func run(ctx context.Context, addr, preferredZone string) error {
	cluster, err := ctrl.GetConfig()
	if err != nil {
		return err
	}
	opts, err := chubby.LoadEnv()
	if err != nil {
		return err
	}
	node, err := chubby.Open(opts)
	if err != nil {
		return err
	}
	defer node.Close()

	// A manager exists only while this replica leads, but standbys need probes and metrics too. So
	// this server belongs to the process.
	metrics.Registry.MustRegister(chubbyprom.NewCollector(node, ""))
	mux := http.NewServeMux()
	mux.Handle("/metrics", promhttp.HandlerFor(metrics.Registry, promhttp.HandlerOpts{}))
	mux.Handle("/chubby/", chubbyhttp.Handler("/chubby", node))
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go server.Serve(listener)
	defer server.Close()

	// Preempt moves the leadership back to the preferred zone once a replica there has waited a minute.
	return lead(ctx, node.Client, cluster, zonePriority(opts.Zone, preferredZone), chubby.Preempt(time.Minute))
}

// zonePriority ranks the replicas in the preferred zone above all others.
func zonePriority(zone, preferred string) chubby.LockOption {
	if preferred != "" && zone == preferred {
		return chubby.Priority(1)
	}
	return chubby.Priority(0)
}
