package chubbycmd

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/chubbygo/chubby/internal/config/credential"
)

func configCommand() *command {
	return &command{
		group: groupHere, name: "config", args: "", does: "show which cell is meant, and what says so",
		more: `Settings are, in this order, flags, variables, and a JSON file: --config or CHUBBY_CONFIG, else ~/.config/chubby.json, else
/etc/chubby.json. It has the flags' names with _ for -:
  {"addrs": ["web-0:8900", "web-1:8900"], "cell": "orders", "secret_file": "chubby.secret"}
ChubbyGo's client_config.json is understood. Two machines with the same fingerprint have the same secret.`,
		examples: []string{"config", "config --json"},
		run: func(ctx context.Context, c *call) error {
			t, err := c.target()
			if err != nil {
				return err
			}
			type value struct {
				Value  string `json:"value"`
				Source string `json:"source"`
			}
			values := map[string]value{}
			var order []string
			add := func(name, v, from string) {
				values[name] = value{v, cmp.Or(from, "default")}
				order = append(order, name)
			}
			add("addrs", strings.Join(t.addrs, ","), t.from["addrs"])
			add("cell", cmp.Or(t.cell, "local"), t.from["cell"])
			proof, secretErr := c.credentials()
			if t.secretFile != "" {
				add("secret-file", t.secretFile, t.from["secret-file"])
				if secretErr == nil {
					add("fingerprint", credential.Fingerprint(proof.Secret), t.secretFile)
				}
			}
			if t.cert != "" {
				add("cert", t.cert, t.from["cert"])
				add("key", t.key, t.from["key"])
				add("ca", t.ca, t.from["ca"])
			}
			if t.insecure {
				add("insecure", "true", t.from["insecure"])
			}
			add("timeout", short(t.timeout), t.from["timeout"])
			if t.config != "" {
				add("config", t.config, t.from["config"])
			}
			err = c.print(values, func(w io.Writer) {
				for _, name := range order {
					fmt.Fprintf(w, "%s\t%s\t%s\n", name, clean(values[name].Value), clean(values[name].Source))
				}
			})
			if secretErr != nil {
				return secretErr
			}
			return err
		},
	}
}

func secretCommand() *command {
	return &command{
		group: groupHere, name: "secret", args: "", does: "make a secret for a cell", local: true,
		more: `Whoever has it is trusted as a member. All nodes and clients of the cell need the same file: --secret-file, CHUBBY_SECRET_FILE.
No flag takes the secret itself, because ps shows flags to everybody.`,
		examples: []string{"secret > chubby.secret"},
		run: func(ctx context.Context, c *call) error {
			secret := credential.NewSecret()
			if c.json {
				return writeJSON(c.stdout, map[string]string{"secret": secret, "fingerprint": credential.Fingerprint([]byte(secret))})
			}
			if isTerminal(c.stdout) {
				secret += "\n" // a file gets the bare secret, so that programs that read all of it have the same
			}
			_, err := io.WriteString(c.stdout, secret)
			return writeError(err)
		},
	}
}

func versionCommand() *command {
	return &command{
		group: groupHere, name: "version", args: "", does: "print the release of this program", local: true,
		examples: []string{"version"},
		run: func(ctx context.Context, c *call) error {
			v := struct {
				Release  string `json:"release"`
				Go       string `json:"go"`
				Platform string `json:"platform"`
			}{release(), runtime.Version(), runtime.GOOS + "/" + runtime.GOARCH}
			return c.print(v, func(w io.Writer) { fmt.Fprintf(w, "chubby %s, %s, %s\n", v.Release, v.Go, v.Platform) })
		},
	}
}

const module = "github.com/chubbygo/chubby"

// release is that of chubby in this program, whichever program it is.
func release() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "of an unknown release"
	}
	m := &info.Main
	for _, d := range info.Deps {
		if d.Path == module {
			m = d
		}
	}
	if m.Path != module || m.Version == "" || m.Version == "(devel)" {
		return "(devel)"
	}
	return m.Version
}
