package kubernetes

import (
	"regexp"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// Both Kubernetes manifests pass the pod's zone to chubby, and still work in a cluster without zone
// labels.
func TestManifestsPassZone(t *testing.T) {
	for _, file := range []string{statefulSet, deployment} {
		for _, zone := range []string{podZone, ""} {
			t.Run(file+" in zone "+zone, func(t *testing.T) {
				for _, v := range environment(t, file, "chubby-0") {
					if v.name == "CHUBBY_SECRET_FILE" {
						v.value = secret(t)
					}
					t.Setenv(v.name, strings.ReplaceAll(v.value, podZone, zone))
				}
				if o, err := chubby.LoadEnv(); err != nil || o.Zone != zone {
					t.Errorf("got Zone %q, %v, want %q", o.Zone, err, zone)
				}
			})
		}
	}
}

// Both Kubernetes manifests ask to spread pods over zones and machines only as a preference, so
// that machines without a zone label remain usable.
func TestManifestsSpreadWithoutZoneLabels(t *testing.T) {
	constraint := regexp.MustCompile(`maxSkew: 1, topologyKey: (\S+), whenUnsatisfiable: (\w+)`)
	antiAffinity := regexp.MustCompile(`podAntiAffinity:.*\n\s*preferredDuring\w+:\n.*topologyKey: kubernetes.io/hostname`)
	for _, file := range []string{statefulSet, deployment} {
		text := manifest(t, file)
		got := constraint.FindAllStringSubmatch(text, -1)
		if len(got) != 1 || got[0][1] != "topology.kubernetes.io/zone" || got[0][2] != "ScheduleAnyway" {
			t.Errorf("%s: got the constraints %q, want only one, for zones and with ScheduleAnyway", file, got)
		}
		if !antiAffinity.MatchString(text) {
			t.Errorf("%s has no preferred anti-affinity for machines", file)
		}
	}
}
