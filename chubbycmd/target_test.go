package chubbycmd

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby/internal/config/credential"
)

// bare removes all environment settings that could select a cell.
func bare(t *testing.T) (home string) {
	t.Helper()
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "CHUBBY_") {
			t.Setenv(name, "")
			os.Unsetenv(name)
		}
	}
	home = t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("USERPROFILE", home) // the equivalent of HOME on Windows
	return home
}

func write(t *testing.T, name, text string) string {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// typed runs a chubby command in this process, and returns its exit code and output.
func typed(t *testing.T, stdin string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	c := &invocation{stdin: strings.NewReader(stdin), stdout: &out, stderr: &errs}
	code = c.parseAndRun(t.Context(), args)
	return code, out.String(), errs.String()
}

// settingsShown returns the value and source of each setting, as `chubby config` reports them.
func settingsShown(t *testing.T, args ...string) map[string][2]string {
	t.Helper()
	code, out, errs := typed(t, "", append([]string{"config", "--json"}, args...)...)
	if code != 0 {
		t.Fatalf("config %v: %d, %s", args, code, errs)
	}
	var values map[string]struct{ Value, Source string }
	if err := json.Unmarshal([]byte(out), &values); err != nil {
		t.Fatal(err)
	}
	shown := make(map[string][2]string)
	for name, v := range values {
		shown[name] = [2]string{v.Value, v.Source}
	}
	return shown
}

func wantSetting(t *testing.T, shown map[string][2]string, name, value, source string) {
	t.Helper()
	if got := shown[name]; got != [2]string{value, source} {
		t.Errorf("%s is %q, want %q from %q", name, got, value, source)
	}
}

// For each setting, a flag overrides the environment, and the environment overrides the
// configuration file.
func TestFlagOverridesEnvironmentOverridesFile(t *testing.T) {
	home := bare(t)
	shown := settingsShown(t)
	wantSetting(t, shown, "addrs", "localhost:8900", "default")
	wantSetting(t, shown, "timeout", "10s", "default")

	secret := credential.NewSecret()
	write(t, filepath.Join(home, ".config", "s"), secret+"\n")
	file := write(t, filepath.Join(home, ".config", "chubby.json"), "\ufeff// ours\r\n{\"Addrs\": [\"a:1\", \"b:2\"], \"cell\": \"orders\", \"secret_file\": \"s\", \"timeout\": \"3s\",}")
	shown = settingsShown(t)
	wantSetting(t, shown, "addrs", "a:1,b:2", file)
	wantSetting(t, shown, "cell", "orders", file)
	wantSetting(t, shown, "secret-file", filepath.Join(home, ".config", "s"), file)
	wantSetting(t, shown, "fingerprint", credential.Fingerprint([]byte(secret)), filepath.Join(home, ".config", "s"))
	wantSetting(t, shown, "timeout", "3s", file)

	t.Setenv("CHUBBY_PEERS", "web-0=w0:8900, web-1=w1:8900")
	wantSetting(t, settingsShown(t), "addrs", "w0:8900,w1:8900", "CHUBBY_PEERS")
	t.Setenv("CHUBBY_ADDRS", "e:1")
	t.Setenv("CHUBBY_CELL", "") // an empty variable counts as unset
	shown = settingsShown(t, "--timeout", "30")
	wantSetting(t, shown, "addrs", "e:1", "CHUBBY_ADDRS")
	wantSetting(t, shown, "cell", "orders", file)
	wantSetting(t, shown, "timeout", "30s", "--timeout")
	wantSetting(t, settingsShown(t, "--addrs=f:1"), "addrs", "f:1", "--addrs")

	old := write(t, filepath.Join(home, "client_config.json"), `{"client_address": ["x:1", "y:2"], "maxreries": 3}`)
	t.Setenv("CHUBBY_ADDRS", "")
	t.Setenv("CHUBBY_PEERS", "")
	shown = settingsShown(t, "--config", old)
	wantSetting(t, shown, "addrs", "x:1,y:2", old)
	wantSetting(t, shown, "config", old, "--config")
}

// A command reads the second secret from every source, and drops it if a higher source sets the first.
func TestOverridingSecretDropsSecondSecret(t *testing.T) {
	home, secret := bare(t), credential.NewSecret()
	first := write(t, filepath.Join(home, ".config", "first"), credential.NewSecret())
	second := write(t, filepath.Join(home, ".config", "second"), secret+"\r\n")
	write(t, filepath.Join(home, ".config", "chubby.json"), `{"secret_file": "first", "second_secret_file": "second"}`)
	wantSetting(t, settingsShown(t), "second-fingerprint", credential.Fingerprint([]byte(secret)), second)

	t.Setenv("CHUBBY_SECRET_FILE", first)
	wantSetting(t, settingsShown(t), "second-secret-file", "", "")
	wantSetting(t, settingsShown(t, "--second-secret-file", second), "second-secret-file", second, "--second-secret-file")
	t.Setenv("CHUBBY_SECOND_SECRET_FILE", second)
	wantSetting(t, settingsShown(t), "second-secret-file", second, "CHUBBY_SECOND_SECRET_FILE")
	wantSetting(t, settingsShown(t, "--secret-file", first), "second-secret-file", "", "")
}

// The chubby command-line tool rejects invalid arguments with a one-line error that helps the user
// fix them.
func TestInvalidUsageGivesOneLineError(t *testing.T) {
	home := bare(t)
	short := write(t, filepath.Join(home, "short"), "secret")
	wrong := write(t, filepath.Join(home, "wrong.json"), `{"adress": "x"}`)
	yes := write(t, filepath.Join(home, "yes.json"), `{"insecure": "yes"}`)
	for _, c := range []struct {
		code int
		args string
		says string
	}{
		{2, "gte /a", "did you mean get?"},
		{2, "help lcok", "did you mean lock?"},
		{2, "nonsense /a", "see: chubby help"},
		{2, "get /a --stlae", "did you mean --stale?"},
		{2, "get /a --nonsense", "put -- before it"},
		{2, "get", "usage: chubby get PATH"},
		{2, "get /a b", "one argument too many"},
		{2, "get /a --stael", "put -- before it"},
		{2, "get /a --time 3", "did you mean --timeout?"},
		{2, "get /a --timeout soon", "30s or 5m"},
		{2, "get /a --addrs=", "is a shell variable unset?"},
		{2, "get /a --addrs localhost", "host:port"},
		{2, "get /a --addrs fd00::1:8900", "[fd00::1]:8900"},
		{2, "get /a --secret-file " + short, "chubby secret > " + short},
		{2, "get /a --second-secret-file " + short, "only beside --secret-file"},
		{2, "get /a --second-secret-file=", "is a shell variable unset?"},
		{2, "get /a --cert x", "must be used together"},
		{2, "get /a --config " + wrong, "the names are addrs"},
		{2, "get /a --config " + yes, "true or false belongs"},
		{2, "get /a --config " + home + "/none", "none"},
		{2, "set /a b --if-generation x", "chubby stat"},
		{2, "set /a b --if-holds x", "$CHUBBY_SEQUENCER"},
		{2, "rm -r /a --if-holds x", "sequencer"},
		{2, "completion csh", "bash, zsh or fish"},
		{125, "lock /a", "-- PROGRAM"},
		{125, "lock /a ls -l", "flag"},
		{125, "lock /a ls", "chubby lock /a -- ls"},
		{125, "lock /a --kill-after 2m -- ls", "at most 58s"},
		{127, "lock /a -- no-such-program", "not found"},
		{2, "serve --dir=", "is a shell variable unset?"},
		{2, "serve --id a --peers b", "CHUBBY_PEERS"},
	} {
		code, out, errs := typed(t, "", strings.Fields(c.args)...)
		if code != c.code || out != "" || !strings.Contains(errs, c.says) || strings.Count(errs, "\n") != 1 || !strings.HasPrefix(errs, "chubby: ") {
			t.Errorf("chubby %s: %d, want %d with %q in one line\n%s%s", c.args, code, c.code, c.says, out, errs)
		}
	}
}

// A command rejects a misspelled CHUBBY_ variable, because it might otherwise contact the wrong
// cell.
func TestMisspelledVariableIsRejected(t *testing.T) {
	for name, says := range map[string]string{
		"CHUBBY_ADDRESS": "is it CHUBBY_ADDRS?", "CHUBBY_SECRET": "CHUBBY_SECRET_FILE",
	} {
		bare(t)
		t.Setenv(name, "x")
		for args, want := range map[string]int{"set /a b": exitUsage, "config": exitUsage, "lock /a -- true": exitFailed, "version": exitDone} {
			if code, _, errs := typed(t, "", strings.Fields(args)...); code != want || code != exitDone && !strings.Contains(errs, says) {
				t.Errorf("chubby %s with %s: %d, want %d with %q\n%s", args, name, code, want, says, errs)
			}
		}
	}
	bare(t)
	// Variables that chubby sets for its programs, or that belong to nodes or to other software,
	// are accepted.
	for _, name := range []string{"CHUBBY_SEQUENCER", "CHUBBY_EVENT", "CHUBBY_JOIN_ONLY", "CHUBBY_SERVICE_HOST", "CHUBBY_ELSE"} {
		t.Setenv(name, "x")
	}
	settingsShown(t)
}

// A command warns about a secret file only if every user of the machine can read it.
func TestWorldReadableSecretCausesWarning(t *testing.T) {
	if os.PathSeparator != '/' {
		t.Skip("needs permissions of files")
	}
	dir := bare(t)
	secret := write(t, filepath.Join(dir, "secret"), credential.NewSecret())
	private := write(t, filepath.Join(dir, "private"), credential.NewSecret())
	// An unrelated file makes chubby serve refuse the directory, so no node starts.
	write(t, filepath.Join(dir, "passwd"), "")
	for _, c := range []struct {
		dir, file os.FileMode
		warns     bool
	}{{0o755, 0o600, false}, {0o755, 0o640, false}, {0o755, 0o644, true}, {0o750, 0o644, false}} {
		if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, c.dir), os.Chmod(secret, c.file)); err != nil {
			t.Fatal(err)
		}
		for _, args := range [][]string{
			{"config", "--secret-file", secret}, {"serve", "--secret-file", secret, "--dir", dir},
			{"config", "--secret-file", private, "--second-secret-file", secret},
			{"serve", "--secret-file", private, "--second-secret-file", secret, "--dir", dir},
		} {
			if _, _, errs := typed(t, "", args...); strings.Contains(errs, "chmod o= "+secret) != c.warns {
				t.Errorf("chubby %s with %+v says %q", args[0], c, errs)
			}
		}
	}
}
