// Package awsenv finds the credentials for S3 in the environment, and in the files of AWS.
package awsenv

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby/contrib/witness/internal/rest"
	"github.com/chubbygo/chubby/internal/config/textfile"
)

// credentialsFunc is the type of s3witness.Options.Credentials.
type credentialsFunc = func(context.Context) (id, secret, token string, err error)

// DefaultCredentials returns a function that takes the credentials from the environment, or else
// from the profile's credential_process. It does not run the process yet.
func DefaultCredentials() (credentialsFunc, error) {
	_, _, _, missing := credentialsFromEnv(context.Background())
	if missing == nil {
		return credentialsFromEnv, nil
	}
	// A key ID without its secret is a mistake. Do not fall back to another identity.
	if os.Getenv("AWS_ACCESS_KEY_ID") != "" {
		return nil, missing
	}
	profile := cmp.Or(os.Getenv("AWS_PROFILE"), "default")
	command, err := findCredentialProcess(profile)
	if err != nil {
		return nil, err
	}
	if command == "" {
		return nil, fmt.Errorf("%w, or give the AWS profile %q a credential_process", missing, profile)
	}
	return (&credentialProcess{command: command}).getCredentials, nil
}

func credentialsFromEnv(context.Context) (id, secret, token string, err error) {
	id = os.Getenv("AWS_ACCESS_KEY_ID")
	secret = os.Getenv("AWS_SECRET_ACCESS_KEY")
	token = os.Getenv("AWS_SESSION_TOKEN")
	if id == "" || secret == "" {
		err = errors.New("there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, " +
			"or Options.Credentials in a program")
	}
	return id, secret, token, err
}

// findCredentialProcess returns the credential_process of a profile in AWS's credentials file or
// config file, or "" if the profile has none.
func findCredentialProcess(profile string) (string, error) {
	configSections := []string{"profile " + profile}
	if profile == "default" {
		configSections = append(configSections, profile)
	}
	for _, file := range []struct {
		variable, name string
		sections       []string
	}{
		{"AWS_SHARED_CREDENTIALS_FILE", "credentials", []string{profile}},
		{"AWS_CONFIG_FILE", "config", configSections},
	} {
		path := os.Getenv(file.variable)
		if path == "" {
			home, err := os.UserHomeDir()
			if err != nil {
				continue // a service may have no home, and so no such file
			}
			path = filepath.Join(home, ".aws", file.name)
		}
		text, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) { // a service's HOME may be /dev/null
			continue
		}
		if err != nil {
			return "", err
		}
		if text, err = textfile.Decode(text); err != nil {
			return "", fmt.Errorf("%s: %w", path, err)
		}
		for _, section := range file.sections {
			if command := parseSetting(string(text), section, "credential_process"); command != "" {
				return command, nil
			}
		}
	}
	return "", nil
}

// parseSetting returns the last value of a key in a section of an INI file, or "".
func parseSetting(text, section, key string) (value string) {
	inside := false
	lines := strings.FieldsFunc(text, func(c rune) bool { return c == '\n' || c == '\r' })
	for _, line := range lines {
		line = strings.TrimSpace(line)
		if header, ok := strings.CutPrefix(line, "["); ok {
			header, _, _ = strings.Cut(header, "]")
			inside = strings.Join(strings.Fields(strings.ReplaceAll(header, `"`, "")), " ") == section
			continue
		}
		name, rest, ok := strings.Cut(line, "=")
		if ok && inside && strings.EqualFold(strings.TrimSpace(name), key) {
			value = strings.TrimSpace(rest)
		}
	}
	return value
}

const (
	processTimeout = time.Minute      // the longest that a credential_process may run
	renewBefore    = 5 * time.Minute  // how long before their expiry credentials are renewed
	renewPause     = 30 * time.Second // the shortest pause between renewals of valid credentials
)

// credentials is the JSON output of a credential_process.
type credentials struct {
	Version         int
	AccessKeyID     string
	SecretAccessKey string
	SessionToken    string
	Expiration      time.Time // zero if the credentials never expire
}

// isValidFor reports whether the credentials exist, and last for longer than d.
func (c *credentials) isValidFor(d time.Duration) bool {
	return c.AccessKeyID != "" && (c.Expiration.IsZero() || time.Until(c.Expiration) > d)
}

// credentialProcess runs a command for credentials, and keeps them until they expire.
//
// The command may take longer than a request to the register may. So it runs in its own goroutine,
// one run at a time, for at most processTimeout. Requests wait for it only if there are no valid
// credentials.
type credentialProcess struct {
	command string

	mu         sync.Mutex
	current    credentials
	lastErr    error         // the error of the last run
	lastRunEnd time.Time     // when the last run ended
	runDone    chan struct{} // closed when the current run ends; nil if the command is not running
}

func (p *credentialProcess) getCredentials(ctx context.Context) (id, secret, token string, err error) {
	p.mu.Lock()
	c := p.current
	valid := c.isValidFor(0)
	due := !valid || !c.isValidFor(renewBefore) && time.Since(p.lastRunEnd) >= renewPause
	if due && p.runDone == nil {
		p.runDone = make(chan struct{})
		go p.renewCredentials()
	}
	running := p.runDone
	p.mu.Unlock()
	if valid {
		return c.AccessKeyID, c.SecretAccessKey, c.SessionToken, nil
	}
	select {
	case <-running:
	case <-ctx.Done():
		return "", "", "", fmt.Errorf("credential_process has not answered yet: %w", ctx.Err())
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lastErr != nil {
		return "", "", "", p.lastErr
	}
	return p.current.AccessKeyID, p.current.SecretAccessKey, p.current.SessionToken, nil
}

// renewCredentials runs the command once, and stores the result.
func (p *credentialProcess) renewCredentials() {
	c, err := runCredentialProcess(p.command)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.current = c
	}
	p.lastErr, p.lastRunEnd = err, time.Now()
	close(p.runDone)
	p.runDone = nil
}

// runCredentialProcess runs a command in the shell, as AWS's SDK for Go does.
func runCredentialProcess(command string) (credentials, error) {
	ctx, cancel := context.WithTimeout(context.Background(), processTimeout)
	defer cancel()
	shell, flag := "sh", "-c"
	if runtime.GOOS == "windows" {
		shell, flag = "cmd.exe", "/C"
	}
	cmd := exec.CommandContext(ctx, shell, flag, command)
	cmd.WaitDelay = time.Second // a child of the command may keep its output open
	out, err := cmd.Output()
	var exit *exec.ExitError
	switch {
	case errors.As(err, &exit):
		return credentials{}, fmt.Errorf("credential_process: %w: %s", err, rest.Sanitize(string(exit.Stderr)))
	case err != nil && !errors.Is(err, exec.ErrWaitDelay):
		return credentials{}, fmt.Errorf("credential_process: %w", err)
	}
	return parseCredentials(out)
}

// parseCredentials decodes the output of a credential_process. Its errors never quote the output,
// which contains secrets.
func parseCredentials(out []byte) (credentials, error) {
	var c credentials
	text, err := textfile.Decode(out)
	switch {
	case err != nil || json.Unmarshal(text, &c) != nil || c.Version != 1 || c.AccessKeyID == "" || c.SecretAccessKey == "":
		return credentials{}, errors.New("credential_process must print JSON with Version 1, AccessKeyId and " +
			"SecretAccessKey, and may add SessionToken and an Expiration in RFC 3339")
	case !c.isValidFor(0):
		return credentials{}, errors.New("credential_process printed credentials that have expired; " +
			"check the clock of this machine")
	}
	return c, nil
}
