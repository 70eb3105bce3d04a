package chubbycmd

import (
	"path/filepath"
	"strings"
	"testing"
)

// The command uses CHUBBY_JOIN only if it has neither a local member nor addresses in a settings file.
func TestJoinAddressesRankLast(t *testing.T) {
	home := bare(t)
	running, unused := cell(t), freeAddr(t)
	for name, c := range map[string]struct {
		join, listen, local, want string
		fails                     bool
	}{
		"no member":              {join: "a:1,b:1", local: unused, want: "a:1,b:1"},
		"member at another port": {join: "a:1", listen: ":1", local: unused, want: "a:1"},
		"member that starts":     {join: "a:1", listen: strings.TrimPrefix(unused, "127.0.0.1"), local: unused},
		"member that runs":       {join: "a:1", local: running},
		"blank":                  {join: " ", local: unused},
		"quoted":                 {join: `"a:1"`, local: unused, fails: true},
		"quoted but not needed":  {join: `"a:1"`, local: running},
	} {
		t.Setenv("CHUBBY_JOIN", c.join)
		t.Setenv("CHUBBY_LISTEN", c.listen)
		if got, err := readJoinAddrs(c.local); got != c.want || (err != nil) != c.fails {
			t.Errorf("%s: got %q, %v; want %q, and an error: %t", name, got, err, c.want, c.fails)
		}
	}
	t.Setenv("CHUBBY_JOIN", "a:1")
	file := write(t, filepath.Join(home, ".config", "chubby.json"), `{"addrs": ["file:1"]}`)
	wantSetting(t, settingsShown(t), "addrs", "file:1", file)
}
