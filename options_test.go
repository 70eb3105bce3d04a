package chubby_test

import (
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
)

// Every bad option is refused with a text that names the field, before anything is written.
func TestBadOptions(t *testing.T) {
	three := map[string]string{"a": "127.0.0.1:1", "b": "127.0.0.1:2", "c": "127.0.0.1:3"}
	for _, c := range []struct {
		name string
		opts chubby.Options
		want error
		text string
	}{
		{"no ID", chubby.Options{Peers: three, Listen: "127.0.0.1:1"}, chubby.ErrBadOptions, "ID"},
		{"control character in ID", chubby.Options{ID: "a\n"}, chubby.ErrBadOptions, "ID"},
		{"long ID", chubby.Options{ID: strings.Repeat("x", 256)}, chubby.ErrBadOptions, "ID"},
		{"slash in Cell", chubby.Options{Cell: "a/b"}, chubby.ErrBadOptions, "Cell"},
		{"not in Peers, without Listen", chubby.Options{ID: "d", Peers: three}, chubby.ErrBadOptions, "Listen"},
		{"Peers without Listen", chubby.Options{ID: "a", Peers: three}, chubby.ErrBadOptions, "Listen"},
		{"one address twice", chubby.Options{ID: "a", Listen: "127.0.0.1:1", Peers: map[string]string{"a": "127.0.0.1:1", "b": "127.0.0.1:1"}}, chubby.ErrBadOptions, "Peers"},
		{"peer without port", chubby.Options{ID: "a", Listen: "127.0.0.1:1", Peers: map[string]string{"a": "127.0.0.1:1", "b": "127.0.0.1"}}, chubby.ErrBadOptions, "Peers[\"b\"]"},
		{"peer with port 0", chubby.Options{ID: "a", Listen: "127.0.0.1:1", Peers: map[string]string{"a": "127.0.0.1:1", "b": "127.0.0.1:0"}}, chubby.ErrBadOptions, "Peers[\"b\"]"},
		{"Listen without port", chubby.Options{Listen: "127.0.0.1"}, chubby.ErrBadOptions, "Listen"},
		{"Advertise without Listen", chubby.Options{Advertise: "127.0.0.1:1"}, chubby.ErrBadOptions, "Advertise"},
		{"short Secret", chubby.Options{Secret: make([]byte, 31)}, chubby.ErrBadOptions, "Secret"},
		{"empty Secret", chubby.Options{Secret: []byte{}}, chubby.ErrBadOptions, "Secret"},
		{"all interfaces", chubby.Options{Listen: ":0"}, chubby.ErrInsecureListen, "Listen"},
		{"beyond loopback", chubby.Options{Listen: "192.0.2.1:1"}, chubby.ErrInsecureListen, "Secret"},
		{"Advertise beyond loopback", chubby.Options{Listen: "127.0.0.1:0", Advertise: "192.0.2.1:1"}, chubby.ErrInsecureListen, "Advertise"},
		{"peer beyond loopback", chubby.Options{ID: "a", Listen: "127.0.0.1:1", Peers: map[string]string{"a": "127.0.0.1:1", "b": "192.0.2.1:1"}}, chubby.ErrInsecureListen, "Peers[\"b\"]"},
		{"Sync", chubby.Options{Sync: 3}, chubby.ErrBadOptions, "Sync"},
		{"Map", chubby.Options{Map: -1}, chubby.ErrBadOptions, "Map"},
		{"MaxLogBytes", chubby.Options{MaxLogBytes: 1000}, chubby.ErrBadOptions, "MaxLogBytes"},
		{"short lease", chubby.Options{SessionLease: time.Second - 1}, chubby.ErrBadOptions, "SessionLease"},
		{"long lease", chubby.Options{SessionLease: time.Hour + 1}, chubby.ErrBadOptions, "SessionLease"},
		{"lease below 5 heartbeats", chubby.Options{SessionLease: 4 * time.Second, HeartbeatTimeout: time.Second}, chubby.ErrBadOptions, "SessionLease"},
		{"long grace", chubby.Options{GracePeriod: time.Hour + 1}, chubby.ErrBadOptions, "grace"},
		{"heartbeat", chubby.Options{HeartbeatTimeout: time.Millisecond}, chubby.ErrBadOptions, "HeartbeatTimeout"},
		{"negative heartbeat", chubby.Options{HeartbeatTimeout: -1}, chubby.ErrBadOptions, "HeartbeatTimeout"},
		{"election", chubby.Options{HeartbeatTimeout: time.Second, ElectionTimeout: time.Second - 1}, chubby.ErrBadOptions, "ElectionTimeout"},
		{"attempts", chubby.Options{StartAttempts: -1}, chubby.ErrBadOptions, "StartAttempts"},
		{"interval", chubby.Options{StartInterval: -1}, chubby.ErrBadOptions, "StartInterval"},
		{"value limit", chubby.Options{Limits: chubby.Limits{ValueBytes: -1}}, chubby.ErrBadOptions, "ValueBytes"},
		{"value limit above what an entry holds", chubby.Options{Limits: chubby.Limits{ValueBytes: 1 << 20}}, chubby.ErrBadOptions, "ValueBytes"},
		{"path limit", chubby.Options{Limits: chubby.Limits{PathBytes: 1}}, chubby.ErrBadOptions, "PathBytes"},
		{"depth limit", chubby.Options{Limits: chubby.Limits{Depth: 1000}}, chubby.ErrBadOptions, "Depth"},
		{"pending", chubby.Options{Limits: chubby.Limits{PendingCommands: -1}}, chubby.ErrBadOptions, "PendingCommands"},
		{"Join without Listen", chubby.Options{ID: "a", Join: []string{"127.0.0.1:1"}}, chubby.ErrBadOptions, "Listen"},
		{"Join without ID", chubby.Options{Listen: "127.0.0.1:0", Join: []string{"127.0.0.1:1"}}, chubby.ErrBadOptions, "ID"},
		{"Join at no address", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Join: []string{"b"}}, chubby.ErrBadOptions, "Join[0]"},
		{"Join at port 0", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Join: []string{"b:0"}}, chubby.ErrBadOptions, "port 0"},
		{"Join, and advertising everywhere", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Advertise: ":8900", Join: []string{"127.0.0.1:1"}}, chubby.ErrBadOptions, "Advertise"},
		{"Join from everywhere", chubby.Options{ID: "a", Listen: ":0", Join: []string{"127.0.0.1:1"}}, chubby.ErrBadOptions, "Advertise"},
		{"Join in the open", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Join: []string{"10.0.0.1:1"}}, chubby.ErrInsecureListen, "Join[0]"},
		{"Expect without Join", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Expect: 3}, chubby.ErrBadOptions, "Expect 3: Join is empty; give it the name that stands for all replicas"},
		{"Expect with Peers", chubby.Options{ID: "a", Listen: "127.0.0.1:1", Peers: three, Join: []string{"127.0.0.1:1"}, Expect: 3}, chubby.ErrBadOptions, "Expect and Peers: choose one"},
		{"Expect more than can vote", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Join: []string{"127.0.0.1:1"}, Expect: 8}, chubby.ErrBadOptions, "if there are more, use 7"},
		{"Zone too long", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Zone: strings.Repeat("z", 256)}, chubby.ErrBadOptions, "Zone: it has 256 bytes"},
		{"Expect fewer than nobody", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Join: []string{"127.0.0.1:1"}, Expect: -1}, chubby.ErrBadOptions, "Expect -1: use the number of replicas"},
		{"Expect without a vote", chubby.Options{ID: "a", Listen: "127.0.0.1:0", Join: []string{"127.0.0.1:1"}, Expect: 3, Nonvoter: true}, chubby.ErrBadOptions, "leave Expect out"},
		{"Expect in the open", chubby.Options{Listen: ":0", Join: []string{"orders:1"}, Expect: 3}, chubby.ErrInsecureListen, "Listen"},
		{"Nonvoter without Join", chubby.Options{ID: "a", Nonvoter: true}, chubby.ErrBadOptions, "Nonvoter"},
		{"AutoReplace", chubby.Options{AutoReplace: time.Second}, chubby.ErrBadOptions, "AutoReplace 1s: use at least 10 heartbeats (2s)"},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "data")
			c.opts.Dir = dir
			n, err := chubby.Open(c.opts)
			if err == nil {
				n.Close()
			}
			if !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.text) {
				t.Errorf("Open: %v, want %v with %q", err, c.want, c.text)
			}
			if _, err := os.Stat(dir); !os.IsNotExist(err) {
				t.Errorf("something was written: %v", err)
			}
		})
	}
}

// All that is wrong is told at once.
func TestBadOptionsTogether(t *testing.T) {
	_, err := chubby.Open(chubby.Options{MaxLogBytes: 1, SessionLease: 1, Sync: 9})
	for _, field := range []string{"MaxLogBytes", "SessionLease", "Sync"} {
		if err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s is missing in %v", field, err)
		}
	}
}

// A node with Expect needs no more than the name of all replicas. What never comes back is replaced soon, and a disk is worth waiting for.
func TestExpectDefaults(t *testing.T) {
	host, err := os.Hostname()
	if err != nil {
		t.Skip(err)
	}
	base := chubby.Options{Listen: ":8900", Join: []string{"orders:8900"}, Expect: 3}
	slow, kept, named := base, base, base
	slow.HeartbeatTimeout, slow.SessionLease = 5*time.Second, time.Minute
	kept.Dir = t.TempDir()
	named.ID, named.AutoReplace = "web-0", time.Minute
	for _, c := range []struct {
		opts    chubby.Options
		id      string
		replace time.Duration
	}{{base, host, 30 * time.Second}, {slow, host, 50 * time.Second}, {kept, host, 0}, {named, "web-0", time.Minute}} {
		o, err := chubby.JudgeOptions(c.opts)
		if err != nil || o.ID != c.id || o.AutoReplace != c.replace {
			t.Errorf("ID %q, AutoReplace %v, want %q and %v; %v", o.ID, o.AutoReplace, c.id, c.replace, err)
		}
	}
}

// Open refuses a voter that could not return after a restart, unless its cell is on loopback.
func TestVoterThatCannotReturnIsRefused(t *testing.T) {
	peers := chubby.Options{ID: "a", Listen: "a:1", Peers: map[string]string{"a": "a:1", "b": "b:1"}, Insecure: true}
	joiner := chubby.Options{ID: "a", Listen: "a:1", Join: []string{"b:1"}, Insecure: true}
	with := func(o chubby.Options, change func(*chubby.Options)) chubby.Options {
		change(&o)
		return o
	}
	for name, c := range map[string]struct {
		opts    chubby.Options
		refused bool
	}{
		"Peers":       {peers, true},
		"Join":        {joiner, true},
		"Dir":         {with(peers, func(o *chubby.Options) { o.Dir = t.TempDir() }), false},
		"AutoReplace": {with(peers, func(o *chubby.Options) { o.AutoReplace = time.Minute }), false},
		"Expect":      {with(joiner, func(o *chubby.Options) { o.Expect = 2 }), false},
		"Nonvoter":    {with(joiner, func(o *chubby.Options) { o.Nonvoter = true }), false},
		"loopback":    {chubby.Options{ID: "a", Listen: "127.0.0.1:1", Join: []string{"localhost:2"}}, false},
	} {
		_, err := chubby.JudgeOptions(c.opts)
		if refused := errors.Is(err, chubby.ErrBadOptions) && strings.Contains(err.Error(), "set Dir"); refused != c.refused || !refused && err != nil {
			t.Errorf("%s: got %v, want a refusal that names Dir: %v", name, err, c.refused)
		}
	}
}

// The default quota follows GOMEMLIMIT only for replicas without disks, and never exceeds the usual default.
func TestDefaultQuotaFollowsMemoryLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	for name, c := range map[string]struct {
		memory, ownQuota int64
		dir              string
		totalBytes       int64
		entries          int
	}{
		"without a disk":  {memory: 1200 << 20, totalBytes: 200 << 20, entries: 975_419},
		"own quota":       {memory: 1200 << 20, ownQuota: 1 << 30, totalBytes: 1 << 30, entries: 975_419},
		"with a disk":     {memory: 1200 << 20, dir: t.TempDir(), totalBytes: 4 << 30, entries: 10_000_000},
		"no memory limit": {memory: math.MaxInt64, totalBytes: 4 << 30, entries: 10_000_000},
	} {
		debug.SetMemoryLimit(c.memory)
		o, err := chubby.JudgeOptions(chubby.Options{
			ID: "a", Dir: c.dir, Listen: ":8900", Join: []string{"orders:8900"}, Expect: 3, Limits: chubby.Limits{TotalBytes: c.ownQuota},
		})
		if l := o.Limits; err != nil || l.TotalBytes != c.totalBytes || l.Entries != c.entries {
			t.Errorf("%s: got %d bytes, %d keys and %v, want %d and %d", name, l.TotalBytes, l.Entries, err, c.totalBytes, c.entries)
		}
	}
}

// Options show their settings and never their secret, however they are printed.
func TestOptionsHideTheSecret(t *testing.T) {
	secret := []byte("correct horse battery staple, and more")
	withKey := &tls.Config{Certificates: []tls.Certificate{{PrivateKey: secret}}}
	node := chubby.Options{Cell: "orders", Secret: secret, SecondSecret: secret, TLS: withKey, Limits: chubby.Limits{Depth: 9}}
	client := chubby.DialOptions{Cell: "orders", Secret: secret, SecondSecret: secret, TLS: withKey}
	forms := []string{"horse", fmt.Sprintf("%x", secret[:6]), "99 111 114", "0x63, 0x6f", base64.StdEncoding.EncodeToString(secret[:9])}

	for _, options := range []any{node, &node, client, &client} {
		var texts []string
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%d"} {
			texts = append(texts, fmt.Sprintf(verb, options), fmt.Sprintf(verb, struct{ Options any }{options}))
		}
		var text, json strings.Builder
		slog.New(slog.NewTextHandler(&text, nil)).Info("start", "options", options)
		slog.New(slog.NewJSONHandler(&json, nil)).Info("start", "options", options)
		for _, got := range append(texts, text.String(), json.String()) {
			if !strings.Contains(got, "orders") || !strings.Contains(got, "(hidden)") {
				t.Errorf("%T lacks its settings: %s", options, got)
			}
			for _, form := range forms {
				if strings.Contains(got, form) {
					t.Errorf("%T shows its secret: %s", options, got)
				}
			}
		}
	}
}
