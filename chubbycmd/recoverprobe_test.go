package chubbycmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/node/epoch"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// withStoppedPair calls f after the members a and b have formed a cell and stopped. dir belongs to a.
func withStoppedPair(t *testing.T, f func(t *testing.T, w *world, dir string)) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1)
		w.secret = []byte(strings.Repeat("s", 32))
		peers := map[string]string{"a": "a:1", "b": "b:1"}
		for id, addr := range peers {
			o := chubby.Options{ID: id, Listen: addr, Peers: peers, Dir: filepath.Join(w.root, id), Secret: w.secret}
			w.machines = append(w.machines, &machine{id: id, opts: o})
		}
		for _, m := range w.machines {
			w.start(m)
			w.must(m.exitErr)
			defer w.stop(m, true)
		}
		for _, m := range w.machines {
			w.must(m.node.WaitReady(t.Context()))
		}
		for _, m := range w.machines {
			w.stop(m, true)
		}
		f(t, w, w.find("a").opts.Dir)
	})
}

// wantUnrecovered checks that dir still has both members, and that no copy of dir is left.
func wantUnrecovered(t *testing.T, dir string) {
	t.Helper()
	if node, err := epoch.Inspect(dir); err != nil || len(node.Members) != 2 {
		t.Errorf("the directory has the members %v and the error %v, want a and b", node.Members, err)
	}
	if copies, _ := filepath.Glob(dir + ".*"); len(copies) > 0 {
		t.Errorf("%v is left", copies)
	}
}

// "chubby recover" and its dry run fail if they are interrupted while a member may still respond.
func TestRecoverStopsWhenProbeIsInterrupted(t *testing.T) {
	withStoppedPair(t, func(t *testing.T, w *world, dir string) {
		w.find("b").gone.Store(true)
		for _, mode := range []string{"--dry-run=true", "--dry-run=false"} {
			for _, after := range []time.Duration{0, time.Second, connectTimeout - time.Millisecond} {
				if code, out, _ := w.runFor(after, "recover", dir, "--lost", "b", mode); code == exitDone {
					t.Fatalf("%s succeeds although it was interrupted after %v: %s", mode, after, out)
				}
			}
		}
		wantUnrecovered(t, dir)
	})
}

// cancelledByFile is a context that counts as cancelled from the moment at which path exists.
type cancelledByFile struct {
	context.Context
	cancel context.CancelFunc
	path   string
}

func (c cancelledByFile) Err() error {
	if _, err := os.Stat(c.path); err == nil {
		c.cancel()
	}
	return c.Context.Err()
}

// "chubby recover" changes nothing if it is interrupted while it copies the directory.
func TestRecoverStopsWhenCopyIsInterrupted(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withStoppedPair(t, func(t *testing.T, w *world, dir string) {
		c := &invocation{stdout: io.Discard, stderr: io.Discard}
		w.must(c.parseArgs([]string{"recover", dir, "--lost", "b", "--addrs", "b:1", "--copy", dir + ".copy"}))
		c.loadSettingsFile = c.readSettingsFile
		c.loadCredentials = func() (chubby.DialOptions, error) {
			return chubby.DialOptions{Network: tcpLike{w.net.Host("operator"), w}, Secret: w.secret}, nil
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if err := c.command.run(cancelledByFile{ctx, cancel, dir + ".copy"}, c); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want context.Canceled", err)
		}
		wantUnrecovered(t, dir)
	})
}

// "chubby recover" finds a moved member at the last of 17 addresses, and succeeds once that member has stopped.
func TestRecoverProbesManyAddresses(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withStoppedPair(t, func(t *testing.T, w *world, dir string) {
		var addrs []string // The directory has the first address.
		for i := range 15 {
			addrs = append(addrs, fmt.Sprintf("unused%d:1", i))
		}
		args := []string{"recover", dir, "--lost", "b", "--addrs", strings.Join(append(addrs, "b:2"), ",")}
		b := w.find("b")
		b.opts.Listen, b.opts.Peers = "b:2", nil
		w.start(b)
		if code, _, errs := w.run(args...); code != exitNo || !strings.Contains(errs, "b at b:2 responds") {
			t.Errorf("got exit code %d and %q, want a refusal that names b", code, errs)
		}
		w.stop(b, true)
		if code, _, errs := w.run(args...); code != exitDone {
			t.Errorf("got exit code %d and %q, want 0", code, errs)
		}
	})
}

// Neither another cell at an address in the settings nor a short --timeout prevents a recovery.
func TestRecoverIgnoresOtherCellAndTimeout(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	withStoppedPair(t, func(t *testing.T, w *world, dir string) {
		w.find("b").gone.Store(true)
		other := &machine{id: "c", opts: chubby.Options{Cell: "billing", Listen: "c:1", Secret: []byte(strings.Repeat("o", 32))}}
		w.start(other)
		w.must(other.exitErr)
		defer w.stop(other, true)
		began := time.Now()
		code, _, errs := w.run("recover", dir, "--lost", "b", "--addrs", "c:1", "--timeout", "1ms")
		if took := time.Since(began); code != exitDone || took < connectTimeout {
			t.Errorf("got exit code %d and %q after %v, want 0 after the full wait for b", code, errs, took)
		}
	})
}
