package awsenv

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"
)

// useConfig makes text the only AWS configuration, and returns the config file's directory. DIR in
// text stands for that directory.
func useConfig(t *testing.T, text string) string {
	t.Helper()
	dir := t.TempDir()
	for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_PROFILE"} {
		t.Setenv(name, "")
	}
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(dir, "credentials"))
	t.Setenv("AWS_CONFIG_FILE", filepath.Join(dir, "config"))
	writeFile(t, filepath.Join(dir, "config"), strings.ReplaceAll(text, "DIR", dir))
	return dir
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// A service whose home is a file, such as /dev/null, has no AWS config file, and that is no error.
func TestHomeThatIsNoDirectoryHasNoCredentialProcess(t *testing.T) {
	t.Setenv("HOME", os.DevNull)
	t.Setenv("USERPROFILE", os.DevNull)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", "")
	t.Setenv("AWS_CONFIG_FILE", "")
	if got, err := findCredentialProcess("default"); got != "" || err != nil {
		t.Errorf("got %q, %v, want no process and no error", got, err)
	}
}

// The S3 client finds a profile's credential_process setting in the AWS config file despite Windows
// line endings, indentation and comments.
func TestCredentialProcessIsFoundInAWSConfig(t *testing.T) {
	const clean = "[default]\ncredential_process = one\n\n[profile cells]\nregion = r\ncredential_process = \"/my tools/two\" --role=a\n"
	for name, text := range map[string]string{
		"clean":    clean,
		"windows":  "\ufeff" + strings.ReplaceAll(clean, "\n", "\r\n"),
		"no end":   strings.TrimSpace(clean),
		"indented": strings.ReplaceAll(clean, "\n", " \n\t"),
		"comments": strings.ReplaceAll(clean, "]\n", " ] # a note\n") + "# credential_process = old\n; credential_process = older\n",
		"others":   "[cells]\ncredential_process = no\n" + clean + "[sso-session cells]\ncredential_process = no\n",
	} {
		useConfig(t, text)
		for profile, want := range map[string]string{"default": "one", "cells": `"/my tools/two" --role=a`, "other": ""} {
			if got, err := findCredentialProcess(profile); got != want || err != nil {
				t.Errorf("%s, profile %s: %q, %v; want %q", name, profile, got, err, want)
			}
		}
	}
	useConfig(t, "[\x00d\x00")
	if _, err := DefaultCredentials(); err == nil || !strings.Contains(err.Error(), "UTF-8") {
		t.Errorf("a file in UTF-16 without a byte-order mark: %v", err)
	}
	useConfig(t, "")
	if _, err := DefaultCredentials(); err == nil || !strings.Contains(err.Error(), "credential_process") {
		t.Errorf("no credentials at all: %v", err)
	}
}

// The S3 client caches the credentials that the credential_process command prints, and refreshes
// them shortly before they expire.
func TestCredentialsAreCachedAndRefreshed(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the command needs sh")
	}
	dir := useConfig(t, "[default]\ncredential_process = cat 'DIR/output'\n")
	output := func(id string, lasts time.Duration) {
		writeFile(t, filepath.Join(dir, "output"), fmt.Sprintf(
			`{"Version": 1, "AccessKeyId": %q, "SecretAccessKey": "TOP-SECRET", "SessionToken": "token", "Expiration": %q}`,
			id, time.Now().Add(lasts).Format(time.RFC3339)))
	}
	wants := func(get credentialsFunc, want string) {
		t.Helper()
		id, secret, token, err := get(t.Context())
		switch {
		case err == nil && (id != want || secret != "TOP-SECRET" || token != "token"):
			t.Fatalf("the credentials of %q, want %q", id, want)
		case err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET\"")):
			t.Fatalf("%v, want %q", err, want)
		}
	}
	get, err := DefaultCredentials()
	if err != nil {
		t.Fatal(err)
	}
	wants(get, "exit status 1: cat")
	writeFile(t, filepath.Join(dir, "output"), `{"SecretAccessKey": "TOP-SECRET"}`)
	wants(get, "must print JSON")
	output("key-0", -time.Hour)
	wants(get, "have expired")
	output("key-1", time.Hour)
	wants(get, "key-1")
	output("key-2", time.Hour)
	wants(get, "key-1")

	// If the refresh fails, the client keeps using the old credentials while they are valid.
	for command, next := range map[string]string{"exit 1": "key-1", "cat '" + dir + "/output'": "key-2"} {
		soon := credentials{1, "key-1", "TOP-SECRET", "token", time.Now().Add(renewBefore - time.Second)}
		p := &credentialProcess{command: command, current: soon}
		wants(p.getCredentials, "key-1")
		p.mu.Lock()
		running := p.runDone
		p.mu.Unlock()
		if running != nil {
			<-running
		}
		wants(p.getCredentials, next)
	}
}

// The parser of AWS credentials never accepts input that lacks the access key ID or the secret key.
func FuzzCredentials(f *testing.F) {
	f.Add("[default]\ncredential_process = one\n")
	f.Add(`{"Version": 1, "AccessKeyId": "id", "SecretAccessKey": "secret", "Expiration": "2999-01-01T00:00:00Z"}`)
	f.Fuzz(func(t *testing.T, text string) {
		// The credential_process setting of an AWS config file is a command to run, and must never
		// span several lines.
		if value := parseSetting(text, "default", "credential_process"); strings.ContainsAny(value, "\r\n") {
			t.Errorf("a command of several lines: %q", value)
		}
		if c, err := parseCredentials([]byte(text)); err == nil && (c.AccessKeyID == "" || c.SecretAccessKey == "") {
			t.Error("half a key is accepted")
		}
	})
}
