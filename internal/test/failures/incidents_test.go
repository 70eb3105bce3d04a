package failures

import (
	"strings"
	"testing"
)

// readPanelQuery returns the dashboard's query whose legend begins with legend, for the cell "orders".
func readPanelQuery(t *testing.T, legend string) string {
	t.Helper()
	variables := strings.NewReplacer("$cell", "orders", "$namespace", ".*", "$cluster", ".*", "$__rate_interval", "4m")
	for _, panel := range readDashboard(t).Panels {
		for _, target := range panel.Targets {
			if strings.HasPrefix(target.LegendFormat, legend) {
				return variables.Replace(target.Expr)
			}
		}
	}
	t.Fatalf("no panel has the legend %q", legend)
	return ""
}

// The dashboard names an election without a leader, the reason for refused writes, and dead members.
func TestDashboardShowsIncidents(t *testing.T) {
	if *promtool == "" {
		t.Skip("needs -promtool")
	}
	for _, test := range []struct {
		name, legend, metric string
		series               map[string]string  // the values of each minute, by labels
		want                 map[string]float64 // by labels
	}{
		{"one election has no leader", "{{path}}: {{instance}}", "election_leading", map[string]string{
			`instance="a",path="/mail",path_hash="1"`:    "1x10",
			`instance="b",path="hidden",path_hash="1"`:   "0x10",
			`instance="a",path="/billing",path_hash="2"`: "1x5 0x4",
		}, map[string]float64{`instance="a",path="/mail"`: 1, `path="/billing"`: 0}},
		{"the quota is full", "refused:", "refused_total", map[string]string{
			`instance="a",reason="no_space"`: "0+480x10",
		}, map[string]float64{`reason="no_space"`: 8}},
		{"one member is dead", "{{member}} unreachable", "member_silent_seconds", map[string]string{
			`instance="a",member="b"`: "0x10",
			`instance="a",member="c"`: "0+60x10",
		}, map[string]float64{`member="b"`: 0, `member="c"`: 1}},
		{"no Raft leader reports the dead members", "{{member}} gone", "member_stalled", map[string]string{
			`instance="a",member="a"`: "0x10",
			`instance="b",member="b"`: "0x8 stale",
			`instance="c",member="c"`: "0x2 stale",
		}, map[string]float64{`member="a"`: 0, `member="b"`: 1, `member="c"`: 1}},
	} {
		t.Run(test.name, func(t *testing.T) {
			var input, samples []object
			for labels, values := range test.series {
				input = append(input, object{"series": "chubby_" + test.metric + `{cell="orders",` + labels + "}", "values": values})
			}
			for labels, value := range test.want {
				samples = append(samples, object{"labels": `{cell="orders",` + labels + "}", "value": value})
			}
			query := "round(" + readPanelQuery(t, test.legend) + ")" // promtool compares exactly
			runPromtool(t, object{"tests": []object{{
				"interval":         "1m",
				"input_series":     input,
				"promql_expr_test": []object{{"expr": query, "eval_time": "10m", "exp_samples": samples}},
			}}})
		})
	}
}
