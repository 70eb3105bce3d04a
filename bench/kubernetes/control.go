//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/chubbygo/chubby/bench/internal/child"
	"github.com/chubbygo/chubby/bench/internal/netns"
)

// servers are the programs of Kubernetes that run here, and etcd.
var servers = []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"}

// findServers returns the path of each program of servers, in dir or else on PATH.
func findServers(dir string) (map[string]string, error) {
	found := make(map[string]string)
	for _, name := range servers {
		at := name
		if dir != "" {
			at = filepath.Join(dir, name)
		}
		path, err := exec.LookPath(at)
		if err != nil {
			return nil, fmt.Errorf(`%w: put the programs of Kubernetes and etcd on PATH, or name their directory with -bin.
They are in conda-forge's packages kubernetes-server and etcd, and in the release archives of Kubernetes and etcd`, err)
		}
		found[name], err = filepath.Abs(path)
		if err != nil {
			return nil, err
		}
	}
	return found, nil
}

// startControl starts etcd, the API server, the controllers and the scheduler. They are killed when
// ctx ends, and wg waits for them.
func startControl(ctx context.Context, wg *sync.WaitGroup, bin map[string]string, dir string) (*api, error) {
	const (
		store  = "http://127.0.0.1:2379"
		server = "https://127.0.0.1:6443"
	)
	token := rand.Text()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return nil, err
	}
	cert := filepath.Join(dir, "certs", "apiserver.crt") // the API server creates this file
	keyFile := filepath.Join(dir, "accounts.key")
	tokens := filepath.Join(dir, "tokens.csv")
	config := filepath.Join(dir, "kubeconfig")
	kubeconfig, err := json.Marshal(map[string]any{
		"apiVersion": "v1", "kind": "Config", "current-context": "bench",
		"clusters": []any{map[string]any{
			"name":    "bench",
			"cluster": map[string]any{"server": server, "certificate-authority": cert},
		}},
		"users": []any{map[string]any{"name": "bench", "user": map[string]any{"token": token}}},
		"contexts": []any{map[string]any{
			"name":    "bench",
			"context": map[string]any{"cluster": "bench", "user": "bench"},
		}},
	})
	if err != nil {
		return nil, err
	}
	for name, text := range map[string][]byte{
		keyFile: pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}),
		tokens:  []byte(token + ",bench,bench,system:masters\n"),
		config:  kubeconfig,
	} {
		if err := os.WriteFile(name, text, 0o600); err != nil {
			return nil, err
		}
	}

	start := func(name string, args ...string) error {
		cmd, log := exec.CommandContext(ctx, bin[name], args...), filepath.Join(dir, name+".log")
		cmd.Dir = dir
		p, err := child.Start(cmd, child.Options{Log: log})
		if err != nil {
			return err
		}
		wg.Go(func() {
			if err := p.Wait(); ctx.Err() == nil {
				fmt.Printf("%s has ended: %v; its log is %s\n", name, err, log)
			}
		})
		return nil
	}
	if err := start("etcd",
		"--data-dir", filepath.Join(dir, "etcd"),
		"--listen-client-urls", store,
		"--advertise-client-urls", store,
		"--listen-peer-urls", "http://127.0.0.1:2380"); err != nil {
		return nil, err
	}
	if err := start("kube-apiserver",
		"--etcd-servers", store,
		"--cert-dir", filepath.Dir(cert),
		"--bind-address", "127.0.0.1",
		"--advertise-address", netns.BridgeAddr,
		"--service-cluster-ip-range", "10.96.0.0/16",
		"--token-auth-file", tokens,
		"--authorization-mode", "RBAC",
		"--disable-admission-plugins", "ServiceAccount",
		"--service-account-issuer", server,
		"--service-account-key-file", keyFile,
		"--service-account-signing-key-file", keyFile); err != nil {
		return nil, err
	}
	var a *api
	if err := await(ctx, "the API server", func() (err error) {
		if a == nil {
			a, err = newAPI(server, token, cert)
			if err != nil {
				return err
			}
		}
		return a.do(ctx, http.MethodGet, "/readyz", jsonType, nil, nil)
	}); err != nil {
		return nil, err
	}
	err = start("kube-controller-manager", "--kubeconfig", config, "--leader-elect=false", "--secure-port", "0")
	if err != nil {
		return nil, err
	}
	return a, start("kube-scheduler", "--kubeconfig", config, "--leader-elect=false", "--secure-port", "0")
}

// awaitTimeout bounds each wait for Kubernetes. It is long enough for a busy machine.
const awaitTimeout = 3 * time.Minute

// await repeats f until it returns nil, for at most awaitTimeout.
func await(ctx context.Context, what string, f func() error) error {
	ctx, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()
	for {
		err := f()
		if err == nil {
			return nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("%s: %w, at last: %w", what, ctx.Err(), err)
		}
	}
}
