package chubbycmd

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/config/jsonfile"
)

// fileSettings are those of a JSON file. The last two are ChubbyGo's.
type fileSettings struct {
	Addrs      []string `json:"addrs"`
	Cell       string   `json:"cell"`
	SecretFile string   `json:"secret_file"`
	Cert       string   `json:"cert"`
	Key        string   `json:"key"`
	CA         string   `json:"ca"`
	Insecure   bool     `json:"insecure"`
	Timeout    string   `json:"timeout"`

	ClientAddress []string `json:"client_address"`
	MaxRetries    int      `json:"maxreries"`
}

// settingsFile is the file that says which cell is meant. A call reads it once, because it may be a
// pipe.
type settingsFile struct {
	name    string            // "" = there is none; "-" = the standard input
	namedBy string            // the flag or variable; "" = it lies at a default place
	values  map[string]string // by the names of the flags
	retries int
}

// readSettingsFile reads the file that was named, or else the first default file that is there.
func (c *call) readSettingsFile() (settingsFile, error) {
	name, namedBy := c.typed["config"], "--config"
	if name == "" {
		var err error
		namedBy = "CHUBBY_CONFIG"
		if name, err = readVariable(namedBy); err != nil {
			return settingsFile{}, err
		}
	}
	if name != "" {
		file, err := c.parseSettingsFile(name)
		file.namedBy = namedBy
		return file, err
	}
	for _, name := range defaultFiles() {
		file, err := c.parseSettingsFile(name)
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case errors.Is(err, fs.ErrPermission):
			if _, err := os.Stat(name); err == nil {
				c.warn("you may not read %s, so its settings do not count", name)
			}
		default:
			return file, err
		}
	}
	return settingsFile{}, nil
}

func defaultFiles() (files []string) {
	if home, err := os.UserHomeDir(); err == nil {
		files = append(files, filepath.Join(home, ".config", "chubby.json"))
	}
	return append(files, "/etc/chubby.json")
}

func (c *call) parseSettingsFile(name string) (settingsFile, error) {
	s, err := c.decodeSettings(name)
	if err != nil {
		return settingsFile{}, fmt.Errorf("%w: %w", usage("settings in %s", name), err)
	}
	// The settings name files from their own directory. A stream has none, so the working directory counts.
	locate := func(file string) string {
		if file == "" || filepath.IsAbs(file) || isStream(name) {
			return file
		}
		return filepath.Join(filepath.Dir(name), file)
	}
	values := map[string]string{
		"addrs":       strings.Join(s.Addrs, ","),
		"cell":        s.Cell,
		"secret-file": locate(s.SecretFile),
		"cert":        locate(s.Cert),
		"key":         locate(s.Key),
		"ca":          locate(s.CA),
		"timeout":     s.Timeout,
	}
	if s.Insecure {
		values["insecure"] = "true"
	}
	return settingsFile{name: name, values: values, retries: max(s.MaxRetries, 0)}, nil
}

// decodeSettings reads a file of either form, and returns ChubbyGo's addresses in Addrs.
func (c *call) decodeSettings(name string) (s fileSettings, err error) {
	if name == "-" {
		var text []byte
		if text, err = io.ReadAll(io.LimitReader(c.stdin, jsonfile.Max+1)); err == nil {
			err = jsonfile.Parse(text, &s)
		}
	} else {
		err = jsonfile.Read(name, &s)
	}
	switch {
	case err != nil || s.ClientAddress == nil:
		return s, err
	case !isStream(name):
		o, err := chubby.LoadClientConfig(name)
		s.Addrs = o.Addrs
		return s, err
	case s.Addrs != nil:
		return s, errors.New("addrs and client_address: leave one of them")
	case blank(strings.Join(s.ClientAddress, ",")):
		return s, errors.New("client_address: empty; list the members' addresses")
	}
	s.Addrs = s.ClientAddress // a stream cannot be read again, so the checks of --addrs must do
	return s, nil
}

// isStream reports whether name stands for the standard input, another open file or a pipe.
func isStream(name string) bool {
	if name == "-" || name == "/dev/stdin" || strings.HasPrefix(name, "/dev/fd/") {
		return true
	}
	info, err := os.Stat(name)
	return err == nil && !info.Mode().IsRegular()
}
