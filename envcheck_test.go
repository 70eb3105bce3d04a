package chubby

import (
	"bytes"
	"errors"
	"log/slog"
	"runtime"
	"strings"
	"testing"
)

// A value that was written for a shell founds no cell, and opens the cell that has it as its name.
func TestLoadEnvFoundsNoCellUnderAMistypedName(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("names of files have no quotes here")
	}
	t.Chdir(t.TempDir())
	for name, cause := range map[string]string{
		"data  # on the SSD": "comment", `"data"`: "quotes", "$STATE": "$STATE", "${STATE}": "variable", "~data": "~",
	} {
		for _, env := range [][]string{{"CHUBBY_DIR=" + name}, {"CHUBBY_CELL=" + name, "CHUBBY_DIR=fresh"}} {
			variable, _, _ := strings.Cut(env[0], "=")
			_, err := loadEnv(env)
			if !errors.Is(err, ErrBadOptions) || !strings.Contains(err.Error(), variable) || !strings.Contains(err.Error(), cause) {
				t.Errorf("%q: %v, want %q", env, err, cause)
			}
		}
		node, err := Open(Options{Cell: name, Dir: name})
		if err != nil {
			t.Fatal(err)
		}
		if err := node.Close(); err != nil {
			t.Fatal(err)
		}
		o, err := loadEnv([]string{"CHUBBY_DIR=" + name, "CHUBBY_CELL=" + name})
		if err != nil || o.Dir != name || o.Cell != name {
			t.Errorf("the cell %q exists: Dir %q, Cell %q, %v", name, o.Dir, o.Cell, err)
		}
	}
	for _, joins := range []string{"CHUBBY_JOIN_ONLY=true", "CHUBBY_JOIN=web-0:8900"} {
		if _, err := loadEnv([]string{`CHUBBY_CELL="orders"`, "CHUBBY_DIR=fresh", "CHUBBY_LOG_LEVEL=error", joins}); err != nil {
			t.Errorf("%s: %v", joins, err)
		}
	}
}

func TestLoadEnvWarnsOfPorts(t *testing.T) {
	var log bytes.Buffer
	warnOfPorts(Options{
		Listen: ":8900",
		Peers:  map[string]string{"a": "a:8900", "b": "b:89000"},
		Logger: slog.New(slog.NewTextHandler(&log, nil)),
	})
	if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "CHUBBY_PEERS addr=b:89000") {
		t.Errorf("%q, want one line about b:89000", got)
	}
}
