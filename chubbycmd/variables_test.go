package chubbycmd

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// The command-line tool ignores whitespace around the values of CHUBBY_ environment variables, and
// rejects malformed values with an explanation.
func TestCommandsAndNodesParseEnvVariablesAlike(t *testing.T) {
	home := bare(t)
	secret := write(t, filepath.Join(home, "secret"), strings.Repeat("x", 32))
	t.Setenv("CHUBBY_INSECURE", "Yes")
	t.Setenv("CHUBBY_CELL", "orders\r")
	t.Setenv("CHUBBY_SECRET_FILE", " "+secret+"\n")
	t.Setenv("CHUBBY_TIMEOUT", "1d ")
	shown := settingsShown(t)
	wantSetting(t, shown, "insecure", "true", "CHUBBY_INSECURE")
	wantSetting(t, shown, "cell", "orders", "CHUBBY_CELL")
	wantSetting(t, shown, "secret-file", secret, "CHUBBY_SECRET_FILE")
	wantSetting(t, shown, "timeout", "24h", "CHUBBY_TIMEOUT")

	for _, c := range [][3]string{
		{"CHUBBY_INSECURE", "perhaps", "true or false"},
		{"CHUBBY_PEERS", "a:1,b:2", "id=host:port"},
		{"CHUBBY_ADDRS", "${HOST}:1", "still has a variable"},
		{"CHUBBY_ADDRS", "http://a:1", "URL"},
		{"CHUBBY_ADDRS", "a:1 b:2", "blank"},
		{"CHUBBY_ADDRS", "a:89000", `port "89000"`},
		{"CHUBBY_SECRET_FILE", "~/secret", "has a ~"},
	} {
		bare(t)
		t.Setenv(c[0], c[1])
		runScript(t, []scriptLine{{"config", exitUsage, c[2]}})
	}
	bare(t)
	runScript(t, []scriptLine{
		// Only a warning, because the other address may be enough.
		{"config --addrs a:1,b:89000", 0, `port "89000"`},
		{"config --cell a --cell b", 0, "--cell is given twice: using b and ignoring a"},
	})
}

func serveOptionsOf(flags map[string]string, args ...string) (chubby.Options, error) {
	c := &invocation{command: serveCommand(), stderr: io.Discard, args: args}
	return c.serveOptions(flags)
}

// An environment variable overrides a legacy (ChubbyGo) configuration file, even if the variable is
// set to the default value.
func TestEnvVariablesOverrideLegacyConfigFile(t *testing.T) {
	file := write(t, filepath.Join(bare(t), "server_config.json"), `{"myport": ":8901", "raftstatefilename": "state.hdb",
		"persistencestrategy": "no", "chubbygomapstrategy": "syncmap", "maxreries": 3}`)
	o, err := serveOptionsOf(nil, file)
	if err != nil || o.Sync != chubby.SyncNever || o.Map != chubby.SyncMap || o.StartAttempts == 0 {
		t.Errorf("the file alone: %+v, %v", o, err)
	}
	t.Setenv("CHUBBY_SYNC", "always")
	t.Setenv("CHUBBY_MAP", "tree")
	t.Setenv("CHUBBY_START_ATTEMPTS", "0")
	o, err = serveOptionsOf(nil, file)
	if err != nil || o.Sync != chubby.SyncAlways || o.Map != chubby.TreeMap || o.StartAttempts != 0 {
		t.Errorf("with variables: %+v, %v", o, err)
	}
}

// chubby serve and chubby restore refuse to create a cell whose name or directory contains
// unexpanded shell syntax.
func TestServeAndRestoreRejectShellSyntax(t *testing.T) {
	t.Chdir(bare(t))
	t.Setenv("CHUBBY_LOG_LEVEL", "error")
	if _, err := serveOptionsOf(map[string]string{"cell": "orders # ours"}); err == nil || !strings.Contains(err.Error(), "comment") {
		t.Errorf("a cell in memory: %v", err)
	}
	if _, err := serveOptionsOf(map[string]string{"cell": "orders # ours", "join-only": "true"}); err != nil {
		t.Errorf("a node that only joins: %v", err)
	}
	runScript(t, []scriptLine{{"restore backup --dir ~/data --id a", exitUsage, "has a ~"}})
	if _, err := os.Stat("~"); err == nil {
		t.Error("there is a directory ~")
	}
}
