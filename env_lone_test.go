package chubby

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// LoadEnv warns that every replica would elect itself if no peers, join address or data directory
// are set.
func TestLoadEnvWarnsThatEveryReplicaWouldElectItself(t *testing.T) {
	// LoadDialEnv, for remote clients, gives no such warning.
	node := func() error { _, err := LoadEnv(); return err }
	client := func() error { _, err := LoadDialEnv(); return err }
	for _, tt := range []struct {
		variable, value string
		load            func() error
		warns           bool
	}{
		{"CHUBBY_CELL", "orders", node, true},
		{"CHUBBY_JOIN", "orders:8900", node, false},
		{"CHUBBY_PEERS", "a=a:8900", node, false},
		{"CHUBBY_DIR", t.TempDir(), node, false},
		{"CHUBBY_ADDRS", "orders:8900", client, false},
	} {
		t.Run(tt.variable, func(t *testing.T) {
			t.Setenv(tt.variable, tt.value)
			file, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
			if err != nil {
				t.Fatal(err)
			}
			defer file.Close()
			stderr := os.Stderr
			os.Stderr = file
			err = tt.load()
			os.Stderr = stderr
			if err != nil {
				t.Fatal(err)
			}
			log, err := os.ReadFile(file.Name())
			if got := strings.Contains(string(log), "every replica elects itself"); err != nil || got != tt.warns {
				t.Errorf("got the log %q (%v), want a warning: %t", log, err, tt.warns)
			}
		})
	}
}
