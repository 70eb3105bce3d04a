package lifeline

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// newKernel returns a Kernel with a directory of its own, which the end of the test removes.
func newKernel(t *testing.T) Kernel {
	dir, err := os.MkdirTemp("/dev/shm", "chubby-test-")
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	k := Kernel{dir}
	m, err := k.NewMark("cell", "probe")
	if err != nil {
		t.Skip(err)
	}
	m.End(false)
	return k
}

func (k Kernel) wantMarks(t *testing.T, want int) {
	t.Helper()
	if files, _ := os.ReadDir(k.dir); len(files) != want {
		t.Fatalf("got the files %v, want %d", files, want)
	}
}

// A mark shows the last stamp of a process once that process is killed, and nothing before.
func TestMarkProvesExitOfProcess(t *testing.T) {
	const variable = "LIFELINE_TEST_MARKS"
	if dir := os.Getenv(variable); dir != "" {
		must[Mark](t)(Kernel{dir}.NewMark("cell", "a.1")).Set(7)
		fmt.Println("marked")
		_, _ = io.ReadAll(os.Stdin)
		return
	}
	k, child := newKernel(t), exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), variable+"="+k.dir)
	defer must[io.WriteCloser](t)(child.StdinPipe()).Close()
	out := must[io.ReadCloser](t)(child.StdoutPipe())
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	if line, _ := bufio.NewReader(out).ReadString('\n'); line != "marked\n" {
		t.Fatal(line)
	}
	k.sweep("cell")
	if got := k.ReadMark("cell", "a.1"); got != 0 {
		t.Errorf("the mark of a running process gives the stamp %d", got)
	}
	_ = child.Process.Kill()
	_ = child.Wait()
	if got, other := k.ReadMark("cell", "a.1"), k.ReadMark("cell", "a.2"); got != 7 || other != 0 {
		t.Errorf("got the stamps %d and %d, want 7, and 0 for another server", got, other)
	}
}

// The next replica of a cell removes its unused marks. Those of another cell stay for staleTime, and still count.
func TestMarksDoNotPileUp(t *testing.T) {
	k := newKernel(t)
	leave := func(cell, server string, hasExited bool) {
		m := must[Mark](t)(k.NewMark(cell, server))
		m.Set(1)
		m.End(hasExited)
	}
	leave("other", "a", true)
	for i := range 3 {
		leave("cell", fmt.Sprint(i), true)
		k.wantMarks(t, 2)
	}
	if k.ReadMark("other", "a") != 1 {
		t.Error("another cell has lost its proof")
	}
	if err := os.Chtimes(k.pathOf("other", "a"), time.Time{}, time.Now().Add(-2*staleTime)); err != nil {
		t.Fatal(err)
	}
	leave("cell", "closes", false)
	k.wantMarks(t, 0)
}

func TestMissingDirectoryGivesNoMark(t *testing.T) {
	k := Kernel{filepath.Join(t.TempDir(), "missing")}
	if m, err := k.NewMark("cell", "a"); m != nil || err == nil || k.ReadMark("cell", "a") != 0 {
		t.Errorf("got %v, %v; want an error", m, err)
	}
}
