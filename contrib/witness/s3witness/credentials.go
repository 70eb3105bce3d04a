package s3witness

import (
	"bytes"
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
	"time"

	"github.com/chubbygo/chubby/contrib/witness/internal/rest"
)

// credentialsFunc is the type of Options.Credentials.
type credentialsFunc = func(context.Context) (id, secret, token string, err error)

// defaultCredentials returns the credentials in the environment, or else those that the profile's
// credential_process gives. It does not run the process yet.
func defaultCredentials() (credentialsFunc, error) {
	_, _, _, missing := fromEnvironment(context.Background())
	if missing == nil {
		return fromEnvironment, nil
	}
	if os.Getenv("AWS_ACCESS_KEY_ID") != "" { // half a key is a mistake, and no wish for another identity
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
	return (&credentialProcess{command: command}).get, nil
}

func fromEnvironment(context.Context) (id, secret, token string, err error) {
	id, secret, token = os.Getenv("AWS_ACCESS_KEY_ID"), os.Getenv("AWS_SECRET_ACCESS_KEY"), os.Getenv("AWS_SESSION_TOKEN")
	if id == "" || secret == "" {
		err = errors.New("there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or Options.Credentials in a program")
	}
	return id, secret, token, err
}

// findCredentialProcess returns the command of a profile in AWS's two files, or "" if it has none.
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
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return "", err
		}
		if bytes.IndexByte(text, 0) >= 0 {
			return "", fmt.Errorf("%s is not in UTF-8; save it in that encoding", path)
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
	lines := strings.FieldsFunc(strings.TrimPrefix(text, "\ufeff"), func(c rune) bool { return c == '\n' || c == '\r' })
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
	processTime = time.Minute     // the longest that a credential_process may run
	renewBefore = 5 * time.Minute // credentials are renewed so long before they expire
	renewPause  = 30 * time.Second
)

// credentials are what a credential_process prints.
type credentials struct {
	Version         int
	AccessKeyID     string
	SecretAccessKey string
	SessionToken    string
	Expiration      time.Time // zero = never
}

// validFor reports whether the credentials exist, and last for longer than d.
func (c *credentials) validFor(d time.Duration) bool {
	return c.AccessKeyID != "" && (c.Expiration.IsZero() || time.Until(c.Expiration) > d)
}

// credentialProcess runs a command for credentials, and keeps them until they expire.
//
// The command may be slower than a request to the register is allowed to be. So it runs apart from the
// request that started it, one at a time, for at most processTime. Requests wait for it only if the old
// credentials have expired.
type credentialProcess struct {
	command string

	mu      sync.Mutex
	current credentials
	err     error         // of the last run
	ended   time.Time     // when the last run did
	running chan struct{} // closed when the present run ends; nil = there is none
}

func (p *credentialProcess) get(ctx context.Context) (id, secret, token string, err error) {
	p.mu.Lock()
	c := p.current
	valid := c.validFor(0)
	due := !valid || !c.validFor(renewBefore) && time.Since(p.ended) >= renewPause
	if due && p.running == nil {
		p.running = make(chan struct{})
		go p.renew()
	}
	running := p.running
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
	if p.err != nil {
		return "", "", "", p.err
	}
	return p.current.AccessKeyID, p.current.SecretAccessKey, p.current.SessionToken, nil
}

// renew runs the command once, and notes the result.
func (p *credentialProcess) renew() {
	c, err := runCredentialProcess(p.command)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.current = c
	}
	p.err, p.ended = err, time.Now()
	close(p.running)
	p.running = nil
}

// runCredentialProcess runs a command in the shell, as AWS's SDK for Go does.
func runCredentialProcess(command string) (credentials, error) {
	ctx, cancel := context.WithTimeout(context.Background(), processTime)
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
		return credentials{}, fmt.Errorf("credential_process: %w: %s", err, rest.Plain(string(exit.Stderr)))
	case err != nil && !errors.Is(err, exec.ErrWaitDelay):
		return credentials{}, fmt.Errorf("credential_process: %w", err)
	}
	return parseCredentials(out)
}

// parseCredentials decodes the output of a credential_process. Its errors quote nothing of it.
func parseCredentials(out []byte) (credentials, error) {
	var c credentials
	err := json.Unmarshal(bytes.TrimPrefix(out, []byte("\ufeff")), &c)
	switch {
	case err != nil || c.Version != 1 || c.AccessKeyID == "" || c.SecretAccessKey == "":
		return credentials{}, errors.New("credential_process must print JSON with Version 1, AccessKeyId and " +
			"SecretAccessKey, and may add SessionToken and an Expiration in RFC 3339")
	case !c.validFor(0):
		return credentials{}, errors.New("credential_process printed credentials that have expired; check the clock of this machine")
	}
	return c, nil
}
