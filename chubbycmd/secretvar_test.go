package chubbycmd

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/config/credential"
)

// The command and LoadDialEnv take the same secret from a variable as from a file with its text.
func TestSecretVariableEqualsFile(t *testing.T) {
	digits := credential.NewSecret()
	for _, text := range []string{digits, digits + "a\n", strings.ToUpper(digits) + "\r\n"} {
		file, second := write(t, filepath.Join(bare(t), "secret"), text), credential.NewSecret()
		want := settingsShown(t, "--secret-file", file)["fingerprint"][0]
		t.Setenv("CHUBBY_ADDRS", "orders:8900")
		t.Setenv("CHUBBY_SECRET", text)
		t.Setenv("CHUBBY_SECOND_SECRET", second)
		shown := settingsShown(t)
		wantSetting(t, shown, "fingerprint", want, "CHUBBY_SECRET")
		wantSetting(t, shown, "second-fingerprint", credential.Fingerprint([]byte(second)), "CHUBBY_SECOND_SECRET")
		if o, err := chubby.LoadDialEnv(); err != nil || credential.Fingerprint(o.Secret) != want || string(o.SecondSecret) != second {
			t.Errorf("LoadDialEnv has other secrets: %v", err)
		}
	}
}

// A path, a placeholder or a damaged secret is refused, and not quoted.
func TestSecretVariableTakesOnlyHexDigits(t *testing.T) {
	good := credential.NewSecret()
	for _, name := range []string{"CHUBBY_SECRET", "CHUBBY_SECOND_SECRET"} {
		for _, text := range []string{good[:63], good + " ", `"` + good + `"`, "/run/" + good, "${" + good + "}", good + "\n" + good} {
			bare(t)
			t.Setenv("CHUBBY_SECRET", good)
			t.Setenv(name, text)
			_, err := chubby.LoadEnv()
			code, out, errs := typed(t, "", "config")
			for _, says := range []string{fmt.Sprint(err), out + errs} {
				if code == exitDone || !strings.Contains(says, name+" takes") || strings.Contains(says, good[:16]) {
					t.Errorf("%s=%q: exit code %d, %s", name, text, code, says)
				}
				// A file takes any text, so the advice to use one must not cover a placeholder.
				if !strings.Contains(says, "not an unexpanded placeholder") {
					t.Errorf("%s=%q: no warning of placeholders in %s", name, text, says)
				}
			}
		}
	}
}

// Beside CHUBBY_SECRET_FILE, LoadEnv refuses a secret in a variable, and the command ignores that secret.
func TestSecretVariableBesideFile(t *testing.T) {
	for _, name := range []string{"CHUBBY_SECRET", "CHUBBY_SECOND_SECRET"} {
		secret := credential.NewSecret()
		file := write(t, filepath.Join(bare(t), "secret"), secret)
		t.Setenv("CHUBBY_SECRET_FILE", file)
		t.Setenv(name, credential.NewSecret())
		if _, err := chubby.LoadEnv(); !errors.Is(err, chubby.ErrBadOptions) {
			t.Errorf("%s: %v", name, err)
		}
		shown := settingsShown(t)
		wantSetting(t, shown, "fingerprint", credential.Fingerprint([]byte(secret)), file)
		wantSetting(t, shown, "second-fingerprint", "", "")
	}
}

// The variables override both secrets of the settings file.
func TestSecretVariableOverridesSettingsFile(t *testing.T) {
	config := write(t, filepath.Join(bare(t), "c.json"), `{"secret_file": "a", "second_secret_file": "b"}`)
	t.Setenv("CHUBBY_SECRET", credential.NewSecret())
	t.Setenv("CHUBBY_SECOND_SECRET", credential.NewSecret())
	shown := settingsShown(t, "--config", config)
	wantSetting(t, shown, "secret-file", "", "")
	wantSetting(t, shown, "second-secret-file", "", "")
}
