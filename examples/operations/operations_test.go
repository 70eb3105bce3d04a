package main

import (
	"bytes"
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/chubbygo/chubby/internal/test/slow"
)

// TestMain lets the test program play the machines, as the real one does.
func TestMain(m *testing.M) {
	if os.Getenv(nodeEnv) != "" {
		if err := runNode(os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

func TestOperations(t *testing.T) {
	slow.SkipUnlessEnabled(t)
	if testing.Short() {
		t.Skip("starts processes")
	}
	dir := t.TempDir()
	for _, name := range []string{"TMPDIR", "TMP", "TEMP"} {
		t.Setenv(name, dir)
	}
	var out bytes.Buffer
	if err := run(t.Context(), &out); err != nil {
		t.Fatalf("%v\n%s", err, out.String())
	}
	const want = `One node becomes three, while it is written to.
  the voters are a, b, c
  all N acknowledged writes are on every node
  c took the lock
The machine of c is lost, and a new one takes its place, while the cell is written to.
  the voters are a, b, d
  all N acknowledged writes are on every node
  d took the lock; c, which had it, is refused by the cell and by the resource
All nodes move to other addresses at once.
  the voters are a, b, d
  all N acknowledged writes are on every node
  a took the lock; d, which had it, is refused by the cell and by the resource
The machines of a and d are lost for good: no majority is left.
  the voters are b, e, f
  all N acknowledged writes are on every node
  b took the lock; a, which had it, is refused by the cell and by the resource
All machines are lost, and there is a backup.
  the voters are g, h, i
  all N acknowledged writes are on every node
  g took the lock; b, which had it, is refused by the cell and by the resource
`
	if got := regexp.MustCompile(`\d+`).ReplaceAllString(out.String(), "N"); got != want {
		t.Errorf("it says:\n%s\nwant:\n%s", got, want)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left on disk: %v, %v", left, err)
	}
}
