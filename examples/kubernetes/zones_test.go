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

// Both Kubernetes manifests ask to spread pods over zones only as a preference, so that machines
// without a zone label remain usable.
func TestManifestsSpreadWithoutZoneLabels(t *testing.T) {
	for _, file := range []string{statefulSet, deployment} {
		got := constraint(t, file, "topology.kubernetes.io/zone")
		if !strings.Contains(got, "whenUnsatisfiable: ScheduleAnyway") {
			t.Errorf("%s: got the constraint %q for zones, want ScheduleAnyway", file, got)
		}
	}
}

// The Deployment requires the pods of each version to spread over the machines that can take pods.
func TestDeploymentSpreadsEachVersionOverMachines(t *testing.T) {
	got := constraint(t, deployment, "kubernetes.io/hostname")
	for _, want := range []string{"maxSkew: 1\n", "DoNotSchedule", "nodeTaintsPolicy: Honor", "- pod-template-hash"} {
		if !strings.Contains(got, want) {
			t.Errorf("the constraint for machines lacks %q:\n%s", want, got)
		}
	}
}

// The StatefulSet only prefers separate machines, so that a pod can run where its volume is.
func TestStatefulSetPrefersSeparateMachines(t *testing.T) {
	antiAffinity := regexp.MustCompile(`podAntiAffinity:\s+preferredDuring\w+:\n.*\n.*\s+topologyKey: kubernetes.io/hostname`)
	if !antiAffinity.MatchString(manifest(t, statefulSet)) {
		t.Error("there is no preferred anti-affinity for machines")
	}
	if got := constraint(t, statefulSet, "kubernetes.io/hostname"); got != "" {
		t.Errorf("got the constraint %q for machines, want none", got)
	}
}

// constraint returns a manifest's topology spread constraint with this key, or "" if it has none.
func constraint(t *testing.T, file, key string) string {
	t.Helper()
	return regexp.MustCompile(`- topologyKey: ` + regexp.QuoteMeta(key) + `\n( {8}.*\n)*`).FindString(manifest(t, file))
}
