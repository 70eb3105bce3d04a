//lint:file-ignore SA1019 The dashboard has the classic format, which every release of Grafana imports.

package dashboard

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"testing"

	"github.com/grafana/grafana-foundation-sdk/go/cog"
	grafana "github.com/grafana/grafana-foundation-sdk/go/dashboard"
	"github.com/grafana/grafana-foundation-sdk/go/prometheus"
	"github.com/grafana/grafana-foundation-sdk/go/stat"
	"github.com/grafana/grafana-foundation-sdk/go/timeseries"
)

// maxPanels keeps the dashboard small enough to take in during an incident.
const maxPanels = 12

func readDashboard(t *testing.T) []byte {
	t.Helper()
	text, err := os.ReadFile("../../../docs/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// parse refuses unknown fields, missing fields and wrong types, also in the options and queries of
// the panels. The SDK does not check the values of enumerations.
func parse(text []byte) (d grafana.Dashboard, err error) {
	cog.NewRuntime().RegisterPanelcfgVariant(stat.VariantConfig())
	cog.NewRuntime().RegisterPanelcfgVariant(timeseries.VariantConfig())
	cog.NewRuntime().RegisterDataqueryVariant(prometheus.VariantConfig())
	var raw struct {
		Panels []struct{ FieldConfig json.RawMessage }
	}
	err = errors.Join(json.Unmarshal(text, &d), json.Unmarshal(text, &raw), checkStrictly(new(grafana.Dashboard), text))
	for _, panel := range raw.Panels { // The check of the dashboard is not strict about this field.
		err = errors.Join(err, checkStrictly(new(grafana.FieldConfigSource), panel.FieldConfig))
	}
	return d, errors.Join(err, d.Validate())
}

// checkStrictly runs one of the SDK's strict decoders, which report success as an empty list of errors
// that is not nil. They take that list for a failure themselves, so their result is incomplete.
func checkStrictly(schema interface{ UnmarshalJSONStrict([]byte) error }, text []byte) error {
	err := schema.UnmarshalJSONStrict(text)
	if problems := (cog.BuildErrors{}); errors.As(err, &problems) && len(problems) == 0 {
		return nil
	}
	return err
}

// The dashboard matches Grafana's schema, and has a few standard panels that use the chosen data source.
func TestDashboardMatchesGrafanaSchema(t *testing.T) {
	d, err := parse(readDashboard(t))
	if err != nil {
		t.Fatal(err)
	}
	if len(d.Panels) == 0 || len(d.Panels) > maxPanels {
		t.Errorf("got %d panels, want 1 to %d", len(d.Panels), maxPanels)
	}
	for _, p := range d.Panels {
		panel := p.Panel
		switch panel.Options.(type) {
		case *stat.Options, *timeseries.Options:
		default:
			t.Errorf("%s: the SDK has not checked the options of the type %q", *panel.Title, panel.Type)
		}
		if uid := *panel.Datasource.Uid; uid != "${datasource}" {
			t.Errorf("%s: got the data source %q, want the variable", *panel.Title, uid)
		}
	}
}

// The SDK notices a misspelled field at each level of the dashboard.
func TestSchemaCheckRefusesUnknownFields(t *testing.T) {
	for _, field := range []string{
		"graphTooltip", "targetBlank", "includeAll", "gridPos", "textMode", "showLegend", "legendFormat", "unit", "steps",
	} {
		text := bytes.Replace(readDashboard(t), []byte(`"`+field+`":`), []byte(`"misspelled":`), 1)
		if _, err := parse(text); err == nil {
			t.Errorf("the check passes with %s misspelled", field)
		}
	}
}
