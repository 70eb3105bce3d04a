//go:build linux

package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

// api is a client of the API server. It decodes only the fields that this program uses.
type api struct {
	base, token string
	client      *http.Client
}

const (
	jsonType       = "application/json"
	applyType      = "application/apply-patch+yaml"
	mergeType      = "application/merge-patch+json"
	strategicType  = "application/strategic-merge-patch+json"
	core           = "/api/v1"
	defaultObjects = core + "/namespaces/default"
)

// statusError is a response of the API server with a status of 300 or more.
type statusError struct {
	status int
	text   string
}

func (r *statusError) Error() string { return fmt.Sprintf("%d: %s", r.status, r.text) }

// hasStatus reports whether err is a response of the API server with this HTTP status.
func hasStatus(err error, status int) bool {
	var r *statusError
	return errors.As(err, &r) && r.status == status
}

func newAPI(base, token, cert string) (*api, error) {
	pem, err := os.ReadFile(cert)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s: no certificate", cert)
	}
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: 16}
	return &api{base, token, &http.Client{Transport: transport, Timeout: 30 * time.Second}}, nil
}

// do sends one request. The parameter in is its body: bytes, or a value to encode as JSON. The
// response is decoded into out, if out is not nil.
func (a *api) do(ctx context.Context, method, path, contentType string, in, out any) error {
	body, ok := in.([]byte)
	if !ok && in != nil {
		var err error
		body, err = json.Marshal(in)
		if err != nil {
			return err
		}
	}
	q, err := http.NewRequestWithContext(ctx, method, a.base+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	q.Header.Set("Authorization", "Bearer "+a.token)
	q.Header.Set("Accept", jsonType)
	q.Header.Set("Content-Type", contentType)
	r, err := a.client.Do(q)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	answer, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	if r.StatusCode >= 300 {
		var status struct{ Message string }
		if json.Unmarshal(answer, &status) != nil || status.Message == "" {
			status.Message = string(answer)
		}
		return fmt.Errorf("%s %s: %w", method, path, &statusError{r.StatusCode, status.Message})
	}
	if out == nil {
		return nil
	}
	return json.Unmarshal(answer, out)
}

func (a *api) get(ctx context.Context, path string, out any) error {
	return a.do(ctx, http.MethodGet, path, jsonType, nil, out)
}

func (a *api) create(ctx context.Context, path string, object any) error {
	return a.do(ctx, http.MethodPost, path, jsonType, object, nil)
}

func (a *api) patch(ctx context.Context, path, contentType string, change any) error {
	return a.do(ctx, http.MethodPatch, path, contentType, change, nil)
}

// collections has the API server's path for each kind of object that a manifest may have.
var collections = map[string]string{
	"Service":             defaultObjects + "/services/",
	"Secret":              defaultObjects + "/secrets/",
	"PodDisruptionBudget": "/apis/policy/v1/namespaces/default/poddisruptionbudgets/",
	"StatefulSet":         "/apis/apps/v1/namespaces/default/statefulsets/",
	"Deployment":          "/apis/apps/v1/namespaces/default/deployments/",
}

var (
	kindLine = regexp.MustCompile(`(?m)^kind: (\w+)`)
	nameLine = regexp.MustCompile(`(?m)^metadata:\s*\{?\s*name: ([\w-]+)`)
)

// apply does what kubectl apply --server-side does with a manifest: a field that Kubernetes does
// not know is an error. It returns the path of the StatefulSet or Deployment, which controls the
// pods.
func (a *api) apply(ctx context.Context, manifest string) (controller string, err error) {
	for object := range strings.SplitSeq(manifest, "\n---\n") {
		kind, name := kindLine.FindStringSubmatch(object), nameLine.FindStringSubmatch(object)
		if kind == nil || name == nil || collections[kind[1]] == "" {
			return "", fmt.Errorf("the manifest has an object that this program does not know: %q %q", kind, name)
		}
		path := collections[kind[1]] + name[1]
		if err := a.patch(ctx, path+"?fieldManager=bench&fieldValidation=Strict", applyType, []byte(object)); err != nil {
			return "", err
		}
		if strings.HasPrefix(path, "/apis/apps/") {
			controller = path
		}
	}
	if controller == "" {
		return "", errors.New("the manifest has neither a StatefulSet nor a Deployment")
	}
	return controller, nil
}

// metadata is the metadata of an object of Kubernetes.
type metadata struct {
	Labels                     map[string]string
	Name                       string
	UID                        string
	Annotations                map[string]string
	DeletionTimestamp          *time.Time
	DeletionGracePeriodSeconds int
}

// podObject is a Pod as the API server has it.
type podObject struct {
	Metadata metadata
	Spec     struct {
		NodeName, Hostname, Subdomain string
		SecurityContext               identity
		TerminationGracePeriodSeconds int
		Containers                    []container
		Volumes                       []struct {
			Name                  string
			Secret                *struct{ SecretName string }
			PersistentVolumeClaim *struct{ ClaimName string }
			EmptyDir              *struct{}
		}
	}
	Status struct {
		Conditions        []condition
		ContainerStatuses []struct{ RestartCount int }
	}
}

// identity is the user and the groups of a pod's program. The pod's volumes belong to FSGroup.
type identity struct{ RunAsUser, RunAsGroup, FSGroup uint32 }

// isReady reports whether the pod is ready and is not being deleted.
func (p *podObject) isReady() bool {
	return p.Metadata.DeletionTimestamp == nil && slices.ContainsFunc(p.Status.Conditions, func(c condition) bool {
		return c.Type == "Ready" && c.Status == "True"
	})
}

// restartCount returns how often the pod's program was restarted.
func (p *podObject) restartCount() (n int) {
	for _, s := range p.Status.ContainerStatuses {
		n += s.RestartCount
	}
	return n
}

type condition struct {
	Type               string `json:"type"`
	Status             string `json:"status"`
	LastTransitionTime string `json:"lastTransitionTime,omitempty"`
	LastHeartbeatTime  string `json:"lastHeartbeatTime,omitempty"`
}

type container struct {
	Name, Image   string
	Command, Args []string
	Env           []struct {
		Name, Value string
		ValueFrom   *struct{ FieldRef *struct{ FieldPath string } }
	}
	Ports []struct {
		Name          string
		ContainerPort int
	}
	StartupProbe, ReadinessProbe, LivenessProbe *probe
	VolumeMounts                                []struct{ Name, MountPath string }
	Lifecycle                                   *lifecycle
}

// lifecycle has a container's hooks.
type lifecycle struct {
	PostStart any
	PreStop   struct{ Sleep struct{ Seconds int } }
}

// probe is a container's probe, with the defaults that the API server has filled in.
type probe struct {
	HTTPGet *struct {
		Path string
		Port any // a name or a number
	}
	InitialDelaySeconds, PeriodSeconds, TimeoutSeconds, FailureThreshold, SuccessThreshold int
}
