package chubby

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// incarnationOf returns the node's newest incarnation. As a method of Node, it would make every
// package that these tests import compile the engine's generic types.
func incarnationOf(n *Node) *incarnation { return n.engine.(*engine).current() }

// A package that uses the exported types compiles none of the engine's generic types; see opaqueEngine.
func TestImportersDoNotCompileEngine(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles packages")
	}
	t.Parallel()
	generics := []string{"state.(*omap[", "state.(*tree[", "btree.(*Map[", "rejoin.(*Supervisor["}
	root := readCompiled(t, ".")
	for _, generic := range generics {
		if !bytes.Contains(root, []byte(generic)) {
			t.Errorf("the root package has no symbol with %q: update this list", generic)
		}
	}
	// What a public package does not compile, its importers cannot reach through it.
	for _, pkg := range []string{"./examples/hello", "./chubbyhttp", "./recipes", "./chubbytest"} {
		compiled := readCompiled(t, pkg)
		for _, generic := range generics {
			if bytes.Contains(compiled, []byte(generic)) {
				t.Errorf("%s compiles %q, because a field or method of a type that it uses leads there", pkg, generic)
			}
		}
	}
}

// readCompiled returns the compiler's output for a package.
func readCompiled(t *testing.T, pkg string) []byte {
	t.Helper()
	list := exec.CommandContext(t.Context(), "go", "list", "-export", "-f", "{{.Export}}", pkg)
	list.Stderr = t.Output()
	path, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	compiled, err := os.ReadFile(strings.TrimSpace(string(path)))
	if err != nil {
		t.Fatal(err)
	}
	return compiled
}
