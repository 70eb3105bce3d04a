package chubbycaddy

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// Caddy connects with its second secret, and refuses one that is empty or too short.
func TestSecondSecretFile(t *testing.T) {
	file := func(secret string) string {
		name := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(name, []byte(secret+"\r\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	common := strings.Repeat("c", 32)
	node, err := chubby.Open(chubby.Options{Listen: "127.0.0.1:0", Secret: []byte(common)})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	if err := node.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	for second, want := range map[string]error{common: nil, "short": chubby.ErrBadOptions, "": chubby.ErrBadOptions} {
		for _, s := range []Storage{{Dial: []string{node.Status().Members[0].Addr}}, {Dir: t.TempDir()}} {
			s.SecretFile, s.SecondSecretFile = file(strings.Repeat("o", 32)), file(second)
			_, closeStorage, err := s.openStorage(t.Context(), slog.New(slog.DiscardHandler))
			if err == nil {
				err = closeStorage()
			}
			if !errors.Is(err, want) {
				t.Errorf("second secret %q, dial %v: got %v, want %v", second, s.Dial, err, want)
			}
		}
	}
}

// If a setting has the secret instead of a file's name, the error names the setting and omits the secret.
func TestSecretInPlaceOfItsFile(t *testing.T) {
	secret := strings.Repeat("3f", 32)
	for setting, s := range map[string]Storage{"secret_file": {SecretFile: secret}, "second_secret_file": {SecondSecretFile: secret}} {
		_, _, err := s.openStorage(t.Context(), slog.New(slog.DiscardHandler))
		if !errors.Is(err, os.ErrNotExist) || !strings.HasPrefix(err.Error(), setting) || strings.Contains(err.Error(), secret) {
			t.Errorf("got %v, want ErrNotExist for %s, without the secret", err, setting)
		}
	}
}
