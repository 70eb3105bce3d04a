// Package kubewitness keeps the witness of a cell with two nodes in a ConfigMap of Kubernetes.
//
//	w, err := kubewitness.New(kubewitness.Options{Name: "orders-witness"})
//	...
//	node, err := chubby.Open(chubby.Options{Witness: w, ...}) // on both nodes
//
// The package makes the ConfigMap itself. The service account of the pods needs a Role with these rules:
//
//	rules:
//	- {apiGroups: [""], resources: [configmaps], resourceNames: [orders-witness], verbs: [get, update]}
//	- {apiGroups: [""], resources: [configmaps], verbs: [create]}
//
// If you make an empty ConfigMap yourself, the second rule is not needed. Do not let Helm, Argo CD or another program write its data
// again, and delete the ConfigMap if etcd was restored from a backup: the witness would forget who has the newest writes.
//
// The API server must run on other machines than the two nodes. If it fails together with one of them, the other node cannot go on.
package kubewitness

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/chubbygo/chubby/contrib/witness/internal/rest"
)

// account is where Kubernetes puts the files of a pod's service account.
const account = "/var/run/secrets/kubernetes.io/serviceaccount/"

// Options say which ConfigMap it is. Name is required. In a pod, the defaults of all others are right.
type Options struct {
	Name string
	// Namespace is the namespace of the ConfigMap. The default is the one of the pod.
	Namespace string
	// Server is the URL of the API server. The default is the one that the pod belongs to.
	Server string
	// TokenFile and CAFile have the token to send, and the authority of the server's certificate. The defaults are the files of
	// the pod's service account. Both are read again when they are needed, because Kubernetes renews them.
	TokenFile, CAFile string
	_                 struct{}
}

// Register is a [github.com/chubbygo/chubby.Witness]. Make one with [New]. Its methods may be called by several goroutines.
type Register struct {
	o      Options
	client *http.Client
	seen   *atomic.Pointer[metadata] // of the ConfigMap that was read last

	connectTime time.Duration
}

// name is the form that Kubernetes wants for names.
var name = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$`)

// New returns the register. It connects to nothing.
func New(o Options) (*Register, error) {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	o.TokenFile, o.CAFile = cmp.Or(o.TokenFile, account+"token"), cmp.Or(o.CAFile, account+"ca.crt")
	if !name.MatchString(o.Name) {
		bad("Name %q: name a ConfigMap, in small letters, digits, \"-\" and \".\"", o.Name)
	}
	if o.Namespace == "" {
		b, _ := os.ReadFile(account + "namespace") // without it the next check speaks
		o.Namespace = strings.TrimSpace(string(b))
	}
	if !name.MatchString(o.Namespace) {
		bad("Namespace %q: name the namespace of the ConfigMap", o.Namespace)
	}
	if host := os.Getenv("KUBERNETES_SERVICE_HOST"); o.Server == "" && host != "" {
		o.Server = "https://" + net.JoinHostPort(host, cmp.Or(os.Getenv("KUBERNETES_SERVICE_PORT"), "443"))
	}
	switch u, err := url.Parse(o.Server); {
	case o.Server == "":
		bad("Server: this process runs in no pod, because KUBERNETES_SERVICE_HOST is not set; set Server, TokenFile and CAFile")
	case err != nil || u.Scheme != "https" || u.Host == "" || u.User != nil || u.RawQuery != "": // a secret in it is not shown
		bad("Server: use a URL such as https://10.0.0.1:6443, without user, password or question mark")
	}
	for _, file := range []string{o.TokenFile, o.CAFile} {
		if _, err := os.Stat(file); err != nil {
			bad("%w; does the pod have automountServiceAccountToken: false?", err)
		}
	}
	if err := errors.Join(errs...); err != nil {
		return nil, fmt.Errorf("kubewitness: %w", err)
	}
	o.Server = strings.TrimSuffix(o.Server, "/")
	r := &Register{o: o, seen: new(atomic.Pointer[metadata]), connectTime: rest.ConnectTime}
	t := rest.Transport()
	t.Proxy, t.DialTLSContext = nil, r.dial
	r.client = rest.Direct(http.Client{Transport: t})
	return r, nil
}

// dial makes a connection to a server that has a certificate of the authority which the file names now.
func (r *Register) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	pem, err := os.ReadFile(r.o.CAFile)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s has no certificate", r.o.CAFile)
	}
	ctx, cancel := context.WithTimeout(ctx, r.connectTime) // net/http limits only handshakes of its own
	defer cancel()
	return (&tls.Dialer{Config: &tls.Config{RootCAs: roots}}).DialContext(ctx, network, addr)
}

// String names the ConfigMap, for logs.
func (r *Register) String() string { return "kubernetes://" + r.o.Namespace + "/" + r.o.Name }

// configMap is the object, with the fields that are used here.
type configMap struct {
	APIVersion string            `json:"apiVersion"`
	Kind       string            `json:"kind"`
	Metadata   metadata          `json:"metadata"`
	Data       map[string]string `json:"data,omitempty"`
	BinaryData map[string][]byte `json:"binaryData"`
}

// metadata has all that people and controllers can set, because a write replaces the whole object.
type metadata struct {
	Name            string          `json:"name"`
	ResourceVersion string          `json:"resourceVersion,omitempty"`
	Labels          json.RawMessage `json:"labels,omitempty"`
	Annotations     json.RawMessage `json:"annotations,omitempty"`
	OwnerReferences json.RawMessage `json:"ownerReferences,omitempty"`
	Finalizers      json.RawMessage `json:"finalizers,omitempty"`
}

// key is that of the value in the ConfigMap.
const key = "witness"

// Load returns what the ConfigMap has, and its resourceVersion.
func (r *Register) Load(ctx context.Context) (value []byte, version string, err error) {
	m, err := r.get(ctx)
	if err != nil {
		return nil, "", err
	}
	value, ours := m.BinaryData[key]
	if !ours && len(m.Data)+len(m.BinaryData) > 0 { // Swap would delete it
		return nil, "", fmt.Errorf("%v has other data; name a ConfigMap that nobody else uses", r)
	}
	r.seen.Store(&m.Metadata)
	return value, m.Metadata.ResourceVersion, nil
}

// Swap replaces the value if the ConfigMap still has this resourceVersion. The ConfigMap keeps its labels,
// annotations, owners and finalizers.
func (r *Register) Swap(ctx context.Context, version string, value []byte) error {
	meta, err := r.metadataAt(ctx, version)
	if err != nil {
		return err
	}
	meta.Name, meta.ResourceVersion = r.o.Name, version
	body, err := json.Marshal(configMap{
		APIVersion: "v1",
		Kind:       "ConfigMap",
		Metadata:   meta,
		BinaryData: map[string][]byte{key: value},
	})
	if err != nil {
		return err
	}
	method, path := http.MethodPut, "/"+r.o.Name
	if version == "" {
		method, path = http.MethodPost, ""
	}
	a, err := r.do(ctx, method, path, body)
	if err != nil {
		return err
	}
	if a.Status != http.StatusOK && a.Status != http.StatusCreated {
		return r.refused("write", a)
	}
	_, err = r.object(a)
	return err
}

// metadataAt returns the metadata of the ConfigMap with this resourceVersion. If the ConfigMap has another
// version by now, the result does not matter: the server refuses the write.
func (r *Register) metadataAt(ctx context.Context, version string) (metadata, error) {
	if version == "" {
		return metadata{}, nil
	}
	if seen := r.seen.Load(); seen != nil && seen.ResourceVersion == version {
		return *seen, nil
	}
	m, err := r.get(ctx)
	return m.Metadata, err
}

// get returns the ConfigMap, and the zero value if there is none.
func (r *Register) get(ctx context.Context) (configMap, error) {
	a, err := r.do(ctx, http.MethodGet, "/"+r.o.Name, nil)
	switch {
	case err != nil:
		return configMap{}, err
	case a.Status == http.StatusNotFound && reason(a).Reason == "NotFound":
		return configMap{}, nil
	case a.Status != http.StatusOK:
		return configMap{}, r.refused("read", a)
	}
	return r.object(a)
}

// object decodes the ConfigMap in an answer. Something else that says yes to everything has none.
func (r *Register) object(a *rest.Answer) (m configMap, err error) {
	if json.Unmarshal(a.Body, &m) != nil || m.Kind != "ConfigMap" || m.Metadata.ResourceVersion == "" {
		return m, fmt.Errorf("%v: the answer of %s is no ConfigMap; is this the API server?", r, r.o.Server)
	}
	return m, nil
}

func (r *Register) do(ctx context.Context, method, path string, body []byte) (*rest.Answer, error) {
	token, err := os.ReadFile(r.o.TokenFile)
	if err != nil {
		return nil, fmt.Errorf("%v: %w", r, err)
	}
	q, err := http.NewRequestWithContext(ctx, method, r.o.Server+"/api/v1/namespaces/"+r.o.Namespace+"/configmaps"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	q.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	q.Header.Set("Accept", "application/json")
	q.Header.Set("Content-Type", "application/json")
	return rest.Do(r.client, q)
}

// status is how the API server says what is wrong.
type status struct{ Reason, Message string }

func reason(a *rest.Answer) (s status) {
	_ = json.Unmarshal(a.Body, &s) // something else may have answered
	return s
}

// refused makes an error of an answer.
func (r *Register) refused(what string, a *rest.Answer) error {
	cure := ""
	switch a.Status {
	case http.StatusConflict:
		cure = "; somebody else has written"
	case http.StatusUnauthorized, http.StatusForbidden:
		cure = "; give the service account the Role in the documentation of kubewitness"
	}
	return a.Refusal(fmt.Errorf("%s %v: status %d %s%s", what, r, a.Status, rest.Plain(reason(a).Message), cure))
}
