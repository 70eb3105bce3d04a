package chubbycaddy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/caddyserver/caddy/v2"
	"github.com/caddyserver/caddy/v2/caddyconfig/caddyfile"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
)

// Caddy keeps the same chubby node across configuration reloads, and closes the node when no
// configuration uses it any more.
func TestReloadKeepsNodeOpen(t *testing.T) {
	t.Setenv("XDG_DATA_HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	dir := filepath.Join(t.TempDir(), "cell")
	load := func(log int, dir string) error {
		return caddy.Load(fmt.Appendf(nil, `{
			"admin": {"disabled": true, "config": {"persist": false}},
			"logging": {"logs": {"default": {"level": "ERROR"}, "x%d": {"level": "ERROR"}}},
			"storage": {"module": "chubby", "dir": %q}}`, log, dir), true)
	}
	for i := range 3 { // Caddy reloads only if the configuration differs
		if err := load(i, dir); err != nil {
			t.Fatalf("configuration %d: %v", i, err)
		}
		if n, there := clientPool.References(poolKey); !there || n != 1 {
			t.Errorf("configuration %d: %d uses", i, n)
		}
	}
	if err := load(3, dir+"2"); err == nil || !strings.Contains(err.Error(), "restart") {
		t.Errorf("another directory: %v", err)
	}
	if n, there := clientPool.References(poolKey); !there || n != 1 {
		t.Errorf("after a refused configuration: %d uses", n)
	}
	if err := caddy.Stop(); err != nil {
		t.Fatal(err)
	}
	if _, there := clientPool.References(poolKey); there {
		t.Error("the node is still open")
	}

	// Simulate `caddy validate` next to a running Caddy, whose node has the directory open.
	node, err := chubby.Open(chubby.Options{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	if err := load(4, dir); err == nil || !strings.Contains(err.Error(), "caddy reload") {
		t.Errorf("a directory in use: %v", err)
	}
}

// page is a Caddy log writer that keeps its output in memory.
type page struct {
	Name string `json:"name"`
}

// written maps the name of each open page to the text logged there.
var written sync.Map

func init() { caddy.RegisterModule(page{}) }

func (page) CaddyModule() caddy.ModuleInfo {
	return caddy.ModuleInfo{ID: "caddy.logging.writers.page", New: func() caddy.Module { return new(page) }}
}

func (p page) String() string    { return p.Name }
func (p page) WriterKey() string { return p.Name }

func (p page) OpenWriter() (io.WriteCloser, error) {
	written.Store(p.Name, "")
	return p, nil
}

func (p page) Write(b []byte) (int, error) {
	if text, open := written.Load(p.Name); open {
		written.Store(p.Name, text.(string)+string(b))
	}
	return len(b), nil
}

func (p page) Close() error {
	written.Delete(p.Name)
	return nil
}

// When the Caddy web server reloads a configuration that names a new log destination, the chubby
// node embedded in Caddy sends its log messages there too.
func TestReloadRedirectsNodeLog(t *testing.T) {
	t.Setenv("XDG_DATA_HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	dir := t.TempDir()
	load := func(name, more string) error {
		return caddy.Load(fmt.Appendf(nil, `{
			"admin": {"disabled": true, "config": {"persist": false}},
			"logging": {"logs": {"default": {"writer": {"output": "page", "name": %q}}}},
			"storage": {"module": "chubby", "dir": %q}%s}`, name, dir, more), true)
	}
	told := func(name, text string) {
		t.Helper()
		for end := time.Now().Add(5 * time.Second); ; time.Sleep(time.Millisecond) {
			if page, open := written.Load(name); open && strings.Contains(page.(string), text) {
				return
			}
			if time.Now().After(end) {
				t.Errorf("%s is not told to %q", text, name)
				return
			}
		}
	}
	// logs writes a message through the same log handler that the node uses.
	logs := func(text string) {
		clientPool.Range(func(_, v any) bool {
			slog.New(forwardingHandler{logTargets: v.(*sharedClient).log}).With("a", "b").Info(text)
			return true
		})
	}
	defer caddy.Stop()
	for _, name := range []string{"first", "second"} {
		if err := load(name, ""); err != nil {
			t.Fatal(err)
		}
		if name == "first" {
			told(name, "cell leader") // a message that the node itself logs
		}
		logs("under the " + name)
		told(name, "under the "+name)
	}
	// A configuration that Caddy rejects must not change the log destination.
	if err := load("refused", `, "apps": {"nonsense": {}}`); err == nil {
		t.Error("nonsense was loaded")
	}
	logs("under the second again")
	told("second", "under the second again")
}

// A Caddy web server that stores its certificates in a chubby cell can start while the cell is
// unreachable.
func TestCaddyStartsBeforeCellIsReachable(t *testing.T) {
	// Caddy is a remote client here. Its storage must begin to work once the cell responds.
	t.Setenv("XDG_DATA_HOME", t.TempDir())
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	defer func(d time.Duration) { dialTimeout = d }(dialTimeout)
	dialTimeout = 100 * time.Millisecond
	addr := reserveAddr(t)
	if err := caddy.Load(fmt.Appendf(nil, `{
		"admin": {"disabled": true, "config": {"persist": false}}, "logging": {"logs": {"default": {"level": "ERROR"}}},
		"storage": {"module": "chubby", "dial": [%q]}}`, addr), true); err != nil {
		t.Fatal(err)
	}
	defer caddy.Stop()
	storage := caddy.ActiveContext().Storage()
	soon, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := storage.Load(soon, "a"); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("loaded from nowhere: %v", err)
	}
	stored := make(chan error, 1)
	go func() { stored <- storage.Store(t.Context(), "a", []byte("x")) }()
	node, err := chubby.Open(chubby.Options{Listen: addr})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	if err := <-stored; err != nil {
		t.Fatal(err)
	}
	if got, err := storage.Load(t.Context(), "a"); err != nil || string(got) != "x" {
		t.Errorf("loaded %q, %v", got, err)
	}
}

// The plugin that stores the Caddy web server's certificates in chubby resumes working by itself
// after a temporary disk failure.
func TestNodeReopensAfterDiskFault(t *testing.T) {
	// The failure stops the node that the plugin embeds, so the plugin must open a new node.
	synctest.Test(t, func(t *testing.T) {
		var broken atomic.Bool
		o := chubby.Options{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler), Hooks: &hook.Hooks{Storage: func(string) error {
			if broken.Load() {
				return syscall.EIO
			}
			return nil
		}}}
		n, err := chubby.Open(o)
		if err != nil {
			t.Fatal(err)
		}
		l := newWaitingStorage()
		end := l.superviseNode(n, o)
		store := func() error { return l.Store(t.Context(), "a", []byte("x")) }
		if err := store(); err != nil {
			t.Fatal(err)
		}
		broken.Store(true)
		for range 2 { // the first write hits the fault, the second finds the node stopped
			if err := store(); !errors.Is(err, syscall.EIO) {
				t.Errorf("stored on a broken disk: %v", err)
			}
		}
		broken.Store(false)
		time.Sleep(time.Minute)
		if err := store(); err != nil {
			t.Errorf("the disk is well: %v", err)
		}
		if err := end(); err != nil {
			t.Error(err)
		}
		if n, err = chubby.Open(o); err != nil {
			t.Fatalf("a node is left open: %v", err)
		}
		n.Close()
	})
}

// The Caddyfile parser reads the storage options, and explains invalid options.
func TestCaddyfileOptionsAreParsed(t *testing.T) {
	read := func(text string) (Storage, error) {
		var s Storage
		err := s.UnmarshalCaddyfile(caddyfile.NewTestDispenser(text))
		return s, err
	}
	got, err := read(`chubby {
		id          a
		peer        a 10.0.0.1:8900
		peer        b 10.0.0.2:8900
		listen      :8900
		dir         /var/lib/caddy/cell
		secret_file /etc/caddy/cell.secret
		join        x:1 y:2
		second_secret_file new.secret
	}`)
	want := Storage{
		ID: "a", Peers: map[string]string{"a": "10.0.0.1:8900", "b": "10.0.0.2:8900"}, Listen: ":8900", Dir: "/var/lib/caddy/cell",
		SecretFile: "/etc/caddy/cell.secret", Join: []string{"x:1", "y:2"}, SecondSecretFile: "new.secret",
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%+v, %v", got, err)
	}
	for text, want := range map[string]string{
		"chubby {\n nonsense 1\n}": `there is no "nonsense"`, "chubby {\n id\n}": "id: 0 values", "chubby {\n peer a\n}": "peer: 1 values", "chubby x": "argument",
	} {
		if _, err := read(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
	if got, err := read("chubby"); err != nil || !got.isEmpty() {
		t.Errorf("no options: %+v, %v", got, err)
	}
}
