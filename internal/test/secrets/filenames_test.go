package secrets

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbycmd"
	"github.com/chubbygo/chubby/contrib/witness/kubewitness"
)

// A mistyped path stays visible, with its advice, although it is as long as a secret.
func TestWrongPathIsShown(t *testing.T) {
	isolate(t)
	must(t, os.Mkdir("Secrets", 0o700))
	for file, advice := range map[string]string{
		"chuby-secret":                              "",
		"/unmounted/" + strings.Repeat("3F", 32):    "",
		"/k8s/unmounted/orders-production/token":    "",
		"/Unmounted/Keys/orders/production/secret":  "",
		"unmounted/production/orders/chubby-secret": "",
		"Secrets/Production2/Orders/ChubbySecret":   "",
		"orders-production-eu-central-1.secret":     "",
		"../../Deployment/Production/OrdersSecret":  "",
		"$CREDENTIALS_DIRECTORY/chubby-secret":      "only a shell fills in",
		"~/.config/chubby/production/orders-secret": "only a shell replaces",
		"%d/orders-production-eu-central-1-secret":  "systemd fills in",
		`"orders-production-eu-central-1.secret"`:   "leave the quotes out",
		`"Secrets/Production2/Orders/ChubbySecret"`: "leave the quotes out",
		"secrets/production/CHUBBY_SECRET":          "",
		"file:///run/secrets/chubby-secret":         "",
		"$ORDERS_PRODUCTION_CHUBBY_SECRET_FILE":     "",
		"chubby-secret # the same on all nodes":     "has a comment",
		"chubby.secret # the same on all nodes":     "has a comment",
	} {
		t.Setenv("CHUBBY_SECRET_FILE", file)
		_, err := chubby.LoadEnv()
		if err == nil || !strings.Contains(err.Error(), file) || !strings.Contains(err.Error(), advice) {
			t.Errorf("got %v, want an error with %q and %q", err, file, advice)
		}
		checkConfig(t, "{}", nil, 2, file, advice)
	}
}

// The error for a hidden name says which setting is wrong and why, and wraps the system's reason.
func TestHiddenNameIsExplained(t *testing.T) {
	const advice = "takes a file's name"
	for form, secret := range map[string]string{
		"hex":                            strings.Repeat("3f", 32),
		"too long for a name":            strings.Repeat("3f", 500),
		"base64 that starts like a path": "/abc/" + strings.Repeat("3F", 19) + "=",
	} {
		t.Run(form, func(t *testing.T) {
			isolate(t)
			_, reason := os.Stat(secret)
			check := func(err error, setting string) {
				t.Helper()
				var failed *fs.PathError
				if !errors.As(err, &failed) || !errors.Is(reason, failed.Err) || !strings.Contains(err.Error(), setting+": ") || !strings.Contains(err.Error(), advice) {
					t.Fatalf("got %v, want %v, with advice about %s", err, errors.Unwrap(reason), setting)
				}
				CheckAbsent(t, []byte(err.Error()+failed.Path), secret)
			}
			_, err := kubewitness.New(kubewitness.Options{TokenFile: secret, CAFile: ".", Namespace: "ns"})
			check(err, "TokenFile")

			checkConfig(t, `{"secret_file": "`+secret+`"}`, nil, 2, "chubby.json: secret_file: ", advice)
			checkConfig(t, "{}", []string{"--ca=ca", "--cert=cert", "--key", secret}, 2, "--key: ", advice)
			t.Setenv("CHUBBY_SECRET_FILE", secret)
			checkConfig(t, "{}", nil, 2, "CHUBBY_SECRET_FILE: ", advice, "timeout")

			_, err = chubby.LoadEnv()
			check(err, "CHUBBY_SECRET_FILE")
			if !errors.Is(err, chubby.ErrBadOptions) {
				t.Errorf("got %v, want ErrBadOptions", err)
			}
		})
	}
}

// A file opens even if its name looks like a secret, in the working directory or beside the settings file.
func TestFileNamedLikeSecretOpens(t *testing.T) {
	for _, name := range []string{strings.Repeat("3f", 32), strings.Repeat("3F", 21) + "A="} {
		isolate(t)
		settings := `{"secret_file": "` + name + `"}`
		writeFile(t, name, strings.Repeat("made up ", 8))
		checkConfig(t, settings, nil, 2) // The file is not beside the settings file.

		t.Setenv("CHUBBY_SECRET_FILE", name)
		_, err := chubby.LoadEnv()
		must(t, err)
		checkConfig(t, settings, nil, 0, name) // A setting that is overridden does no harm.

		t.Setenv("CHUBBY_SECRET_FILE", "")
		must(t, os.Rename(name, filepath.Join("etc", name)))
		checkConfig(t, settings, nil, 0, name)
		checkConfig(t, `{"secret_file": "missing/../`+name+`"}`, nil, 0, name)
	}
}

// checkConfig runs "chubby config" with the settings in etc/chubby.json, and checks its exit code and output.
func checkConfig(t *testing.T, settings string, flags []string, wantCode int, wantParts ...string) {
	t.Helper()
	writeFile(t, "etc/chubby.json", settings)
	var out strings.Builder
	if code := chubbycmd.Main(append([]string{"config", "--config=etc/chubby.json"}, flags...), nil, &out, &out); code != wantCode {
		t.Errorf("got exit code %d, want %d:\n%s", code, wantCode, &out)
	}
	for _, part := range wantParts {
		if !strings.Contains(out.String(), part) {
			t.Errorf("the output lacks %q:\n%s", part, &out)
		}
	}
}

func writeFile(t *testing.T, name, text string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(name), 0o700))
	must(t, os.WriteFile(name, []byte(text), 0o600))
}
