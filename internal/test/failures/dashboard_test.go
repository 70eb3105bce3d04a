package failures

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
)

var prometheus = flag.String("prometheus", "", "check the dashboard with the Prometheus server at this `path`")

// dashboard has the queries of docs/dashboard.json.
type dashboard struct {
	Templating struct {
		List []struct{ Type, Name, Query, AllValue string }
	}
	Panels []struct {
		Title   string
		Targets []struct{ Expr, LegendFormat string }
	}
}

func readDashboard(t *testing.T) dashboard {
	t.Helper()
	var d dashboard
	text, err := os.ReadFile("../../../docs/dashboard.json")
	if err == nil {
		err = json.Unmarshal(text, &d)
	}
	if err != nil || len(d.Panels) == 0 {
		t.Fatalf("the dashboard has %d panels: %v", len(d.Panels), err)
	}
	return d
}

// Each query of the dashboard gets data from a real Prometheus that scrapes a real cell. Prometheus
// scrapes the cell twice, with and without the labels namespace and cluster, as if there were two
// cells of one name. No query mixes the two, and each variable selects one of them.
func TestDashboardQueriesReturnData(t *testing.T) {
	if *prometheus == "" {
		t.Skip("needs -prometheus")
	}
	d := readDashboard(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	api := startPrometheus(ctx, t, startRealCell(ctx, t))

	all := make(map[string]string) // what Grafana puts in place of a variable that is set to All
	for _, v := range d.Templating.List {
		all[v.Name] = v.AllValue
	}
	for _, choice := range []struct {
		namespace, cluster string
		want               []string
	}{
		{all["namespace"], all["cluster"], []string{"orders//", "orders/shop/eu"}},
		{"shop", all["cluster"], []string{"orders/shop/eu"}},
		{all["namespace"], "eu", []string{"orders/shop/eu"}},
	} {
		variables := strings.NewReplacer("$cell", "orders", "$namespace", choice.namespace, "$cluster", choice.cluster,
			"$__rate_interval", "1m")
		for _, panel := range d.Panels {
			for _, target := range panel.Targets {
				query := variables.Replace(target.Expr)
				waitUntil(ctx, t, panel.Title+": "+query, func() error {
					return api.checkQuery(ctx, query, target.LegendFormat, choice.want)
				})
			}
		}
	}

	variables := strings.NewReplacer("$cell", "orders", "$namespace", all["namespace"])
	want := map[string]string{"cell": "orders", "namespace": "shop", "cluster": "eu"}
	for _, v := range d.Templating.List {
		if m := regexp.MustCompile(`^label_values\((.*), (\w+)\)$`).FindStringSubmatch(v.Query); m != nil {
			var values []string
			err := api.get(ctx, "label/"+m[2]+"/values", url.Values{"match[]": {variables.Replace(m[1])}}, &values)
			if err != nil || !slices.Equal(values, []string{want[v.Name]}) {
				t.Errorf("the variable %s offers %q (%v), want %q", v.Name, values, err, want[v.Name])
			}
			delete(want, v.Name)
		}
	}
	if len(want) > 0 {
		t.Errorf("the dashboard lacks variables for %v", want)
	}
}

// waitUntil repeats check until it returns nil, and ends the test if ctx ends first.
func waitUntil(ctx context.Context, t *testing.T, what string, check func() error) {
	t.Helper()
	for err := check(); err != nil; err = check() {
		select {
		case <-ctx.Done():
			t.Fatalf("%s: %v", what, err)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// startRealCell starts three members with disks and TCP, whose programs campaign, write and read
// until the test ends. It returns the addresses of their metrics.
func startRealCell(ctx context.Context, t *testing.T) (targets []string) {
	var join []string
	for i := range 3 {
		node, err := chubby.Open(chubby.Options{
			Cell: "orders", ID: fmt.Sprint("n", i), Dir: t.TempDir(), Listen: "127.0.0.1:0", Join: join,
			HeartbeatTimeout: time.Second,
		})
		if err != nil {
			t.Fatal(err)
		}
		server := httptest.NewServer(chubbyhttp.Handler("/chubby", node))
		var program sync.WaitGroup
		t.Cleanup(func() {
			program.Wait()
			server.Close()
			if err := node.Close(); err != nil {
				t.Error(err)
			}
		})
		if err := node.WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			join = []string{node.Status().Members[0].Addr}
		}
		targets = append(targets, server.Listener.Addr().String())

		// Errors of these calls do not matter, because the queries need only some of them to succeed.
		program.Go(func() {
			_ = node.RunLeader(ctx, "/leader", nil, func(ctx context.Context, _ *chubby.Leadership) error {
				<-ctx.Done()
				return nil
			})
		})
		program.Go(func() {
			for tick := time.Tick(200 * time.Millisecond); ctx.Err() == nil; <-tick {
				_, _ = node.Set(ctx, "/key", nil)
				_, _ = node.Get(ctx, "/key")
			}
		})
	}
	return targets
}

// prometheusAPI is the address of a Prometheus server.
type prometheusAPI string

// startPrometheus starts a server on a free port of the loopback interface.
func startPrometheus(ctx context.Context, t *testing.T, targets []string) (api prometheusAPI) {
	dir := t.TempDir()
	configFile, logFile := filepath.Join(dir, "prometheus.yml"), filepath.Join(dir, "log")
	config, err := json.Marshal(object{"scrape_configs": []object{{ // JSON is valid YAML
		"job_name": "chubby", "metrics_path": "/chubby/metrics", "scrape_interval": "1s",
		"static_configs": []object{
			{"targets": targets},
			{"targets": targets, "labels": object{"namespace": "shop", "cluster": "eu"}},
		},
	}}})
	log, logErr := os.Create(logFile)
	if err := errors.Join(err, logErr, os.WriteFile(configFile, config, 0o600)); err != nil {
		t.Fatal(err)
	}
	server := exec.CommandContext(ctx, *prometheus, "--web.listen-address=127.0.0.1:0",
		"--config.file="+configFile, "--storage.tsdb.path="+filepath.Join(dir, "data"))
	server.Stderr = log
	if err := errors.Join(server.Start(), log.Close()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Wait() }) // the end of ctx has killed the server
	listening := regexp.MustCompile(`msg="Listening on".* address=(127\.0\.0\.1:\d+)\s`)
	waitUntil(ctx, t, "starting Prometheus", func() error {
		text, err := os.ReadFile(logFile)
		m := listening.FindSubmatch(text)
		if m == nil {
			return errors.Join(err, fmt.Errorf("its log has no address:\n%s", text))
		}
		api = prometheusAPI(m[1])
		return nil
	})
	return api
}

// get decodes the field "data" of a response. A request outlasts ctx, so that the last attempt of
// waitUntil reports the real problem.
func (api prometheusAPI) get(ctx context.Context, path string, parameters url.Values, data any) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, "GET", "http://"+string(api)+"/api/v1/"+path+"?"+parameters.Encode(), nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return errors.Join(err, fmt.Errorf("%s: %s", response.Status, body))
	}
	return json.Unmarshal(body, &struct{ Data any }{data})
}

// checkQuery returns an error unless the query gives numbers for exactly the wanted cells, which have
// the form cell/namespace/cluster. The series must have the labels that the legend shows.
func (api prometheusAPI) checkQuery(ctx context.Context, query, legend string, want []string) error {
	var data struct {
		Result []struct {
			Metric map[string]string
			Value  [2]any // the time, and the number as a string
		}
	}
	if err := api.get(ctx, "query", url.Values{"query": {query}}, &data); err != nil {
		return err
	}
	cells := make(map[string]bool)
	for _, series := range data.Result {
		labels := series.Metric
		if value := series.Value[1]; value == "NaN" || value == "+Inf" {
			return fmt.Errorf("the series %v has the value %v", labels, value)
		}
		for _, m := range regexp.MustCompile(`{{(\w+)}}`).FindAllStringSubmatch(legend, -1) {
			if labels["namespace"] != "" && labels[m[1]] == "" {
				return fmt.Errorf("the series %v lacks the legend's label %s", labels, m[1])
			}
		}
		cells[labels["cell"]+"/"+labels["namespace"]+"/"+labels["cluster"]] = true
	}
	if got := slices.Sorted(maps.Keys(cells)); !slices.Equal(got, want) {
		return fmt.Errorf("got data for the cells %q, want %q", got, want)
	}
	return nil
}
