package chubbycmd

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/config/environ"
)

const variablePrefix = "CHUBBY_"

// variable returns the name of the variable that belongs to a flag.
func variable(flag string) string {
	return variablePrefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// readVariable returns the value of a variable as chubby.LoadEnv reads it, or "" if it is not set.
func readVariable(name string) (string, error) {
	raw := os.Getenv(name)
	if name == "CHUBBY_CELL" {
		return strings.TrimSpace(raw), nil // a cell that exists may have any name
	}
	text, err := environ.Value(raw)
	if err != nil {
		return "", usage("%s: %v", name, err)
	}
	if blank(text) {
		return "", nil
	}
	return text, nil
}

func isSet(name string) bool { return !blank(os.Getenv(name)) }

// readPeerAddrs returns the addresses in CHUBBY_PEERS: "a:1,b:2" for "web-0=a:1,web-1=b:2".
func readPeerAddrs() (string, error) {
	peers, err := readVariable("CHUBBY_PEERS")
	if err != nil {
		return "", err
	}
	if err := environ.Addrs(new(map[string]string))(peers); err != nil {
		return "", usage("CHUBBY_PEERS: %v", err)
	}
	var addrs []string // in the order of the variable, which the map has lost
	for peer := range strings.SplitSeq(peers, ",") {
		if _, addr, ok := strings.Cut(peer, "="); ok {
			addrs = append(addrs, strings.TrimSpace(addr))
		}
	}
	return strings.Join(addrs, ","), nil
}

// checkMisspelledVariables refuses a variable that is nearly one of those that say which cell is
// meant, because the command would go to another cell. Every other unknown variable belongs to the
// script that runs the command. So does a near miss whose setting is given in the right way too, as
// in: chubby ls --addrs "$CHUBBY_ADDR".
func (c *call) checkMisspelledVariables() error {
	given := func(flag string) bool { return c.typed[flag] != "" || isSet(variable(flag)) }
	var missing []string // without the prefix
	for _, s := range settings {
		if !given(s.name) {
			missing = append(missing, strings.TrimPrefix(variable(s.name), variablePrefix))
		}
	}
	if !given("addrs") && !given("peers") {
		missing = append(missing, "PEERS")
	}
	var errs []error
	for _, line := range os.Environ() {
		name, _, _ := strings.Cut(line, "=")
		short, ours := strings.CutPrefix(name, variablePrefix)
		if !ours || !isSet(name) || slices.Contains(missing, short) {
			continue
		}
		if near := environ.NearMiss(short, missing); near != "" {
			errs = append(errs, fmt.Errorf("%w: %s: %w; is it %s?",
				chubby.ErrBadOptions, name, environ.ErrUnknown, variablePrefix+near))
		}
	}
	if isSet("CHUBBY_SECRET") && !given("secret-file") && !given("cert") {
		errs = append(errs, usage("CHUBBY_SECRET: an environment is easily seen by others; "+
			"put the secret into a file, and the file's name into CHUBBY_SECRET_FILE"))
	}
	return errors.Join(errs...)
}
