//go:build unix

package celltest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"github.com/chubbygo/chubby"
)

// A node keeps running when its program uses up all file descriptors, and takes snapshots again
// afterwards.
func TestNodeSurvivesFileDescriptorExhaustion(t *testing.T) {
	skipIfShort(t)
	// Run in a child process, because the descriptor limit applies to the whole process.
	if os.Getenv(fewDescriptors) == "" {
		child := exec.Command(os.Args[0], "-test.run=^TestNodeSurvivesFileDescriptorExhaustion$")
		child.Env = append(os.Environ(), fewDescriptors+"=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		return
	}
	node, err := chubby.Open(chubby.Options{ID: "a", Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	mustSet(t, node, "/a", "")
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: 64, Max: 64}); err != nil {
		t.Fatal(err)
	}
	for i := range 30 {
		mustSet(t, node, "/a", "")
		release := takeDescriptors(t.Context(), i%3)
		err := node.Snapshot(t.Context())
		release()
		if errors.Is(err, chubby.ErrCorrupt) || node.Err() != nil {
			t.Fatalf("the snapshot: %v; the node: %v", err, node.Err())
		}
	}
	mustSet(t, node, "/a", "")
	if err := node.Snapshot(t.Context()); err != nil {
		t.Errorf("with descriptors: %v", err)
	}
}

// takeDescriptors uses up all but a few file descriptors. Once the node has opened those too, a
// goroutine takes every descriptor that becomes free, until release is called.
func takeDescriptors(ctx context.Context, few int) (release func()) {
	var files []*os.File
	take := func() bool {
		f, err := os.Open(os.DevNull)
		if err == nil {
			files = append(files, f)
		}
		return err == nil
	}
	giveBack := func(n int) {
		for _, f := range files[len(files)-n:] {
			f.Close()
		}
		files = files[:len(files)-n]
	}
	for take() {
	}
	giveBack(few)
	ctx, cancel := context.WithCancel(ctx)
	var taker sync.WaitGroup
	taker.Go(func() {
		for ctx.Err() == nil && take() {
			giveBack(1)
			runtime.Gosched()
		}
		for ctx.Err() == nil {
			take()
			runtime.Gosched()
		}
	})
	return func() {
		cancel()
		taker.Wait()
		giveBack(len(files))
	}
}
