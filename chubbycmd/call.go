package chubbycmd

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
)

// call is one run of a command: what was typed, and where the answer goes.
type call struct {
	stdin          io.Reader
	stdout, stderr io.Writer

	command *command
	args    []string // without flags
	program []string // what followed "--", if the command runs a program; nil = there was no "--"
	json    bool
	typed   map[string]string // the flags that say which cell, by name
	name    []string          // words that start this command again
	unnamed bool              // nobody has said which cell, and the one that is there has another name than the default

	// A call reads each file once, because it may be a pipe. run sets both before any goroutine starts.
	file        func() (settingsFile, error)
	credentials func() (chubby.DialOptions, error)

	client  *chubby.Client   // of lock and elect, which ask again
	signals <-chan os.Signal // those to lock and elect; nil = other commands
	queued  bool             // the cell was reached, and was asked for the lock
	close   []func()         // called when the command has returned, the last one first
}

// parse takes the arguments apart and finds the command.
func (c *call) parse(args []string) error {
	c.typed = make(map[string]string)
	// Flags that say which cell may stand before the command: an alias has them there.
	front := newFlags()
	c.commonFlags(front, &command{})
	var name string
	for i := 0; i < len(args); i++ {
		if !isFlag(args[i]) {
			name, args = args[i], append(args[:i:i], args[i+1:]...)
			break
		}
		fl := front.Lookup(strings.TrimLeft(args[i], "-"))
		if fl != nil && fl.Name != "json" && fl.Name != "insecure" {
			i++ // its value
		}
	}
	if name == "" {
		if _, _, err := c.parseFlags(front, args); !errors.Is(err, flag.ErrHelp) {
			_ = overview(c.stderr) // there is nowhere else to say it
			return exitError{code: exitUsage}
		}
		name, args = "help", nil
	}
	c.command = find(name)
	if c.command == nil {
		return unknown(name)
	}
	rest, after, err := c.parseFlags(c.command.flagSet(c), args)
	if errors.Is(err, flag.ErrHelp) {
		c.command, c.args = find("help"), []string{name}
		return nil
	}
	if err != nil {
		return err
	}
	if c.command.program {
		c.program = after
	} else {
		rest = append(rest, after...)
	}
	c.args = rest
	switch k := c.command; {
	case len(rest) < k.least:
		return usage("an argument is missing; type: chubby %s", strings.TrimSpace(k.name+" "+k.args))
	case k.most >= 0 && len(rest) > k.most && k.program && after == nil:
		return usage("put -- before the program: chubby %s %s", k.name, quoted(append(append(rest[:k.most:k.most], "--"), rest[k.most:]...)))
	case k.most >= 0 && len(rest) > k.most:
		return usage("%q is one argument too many; type: chubby %s", rest[k.most], strings.TrimSpace(k.name+" "+k.args))
	}
	return nil
}

// flagSet gives all flags of a command. c may be nil where only their names and words are wanted.
func (k *command) flagSet(c *call) *flag.FlagSet {
	f := newFlags()
	if k.flags != nil {
		k.flags(f)
	}
	if c == nil {
		c = &call{typed: make(map[string]string)}
	}
	c.commonFlags(f, k)
	return f
}

// commonFlags are those that all commands have.
func (c *call) commonFlags(f *flag.FlagSet, k *command) {
	f.BoolVar(&c.json, "json", false, "answer in JSON, one object or one a line")
	if k.local {
		return
	}
	for _, s := range settings {
		set := func(value string) error {
			c.typed[s.name] = value
			return s.check(value)
		}
		if s.name == "insecure" {
			f.BoolFunc(s.name, s.help, set)
		} else {
			f.Func(s.name, s.help, set)
		}
	}
}

// input reads the standard input. One that is closed, as by a daemon, is a mistake and no empty file.
func (c *call) input() ([]byte, error) {
	if isClosed(c.stdin) {
		return nil, usage("the standard input is closed, so there is nothing to write; to write an empty file, give \"\" as VALUE")
	}
	t, _ := c.target()
	if t.config == "-" || slices.ContainsFunc([]string{t.config, t.secretFile, t.cert, t.key, t.ca}, namesStdin) {
		return nil, usage("the standard input cannot have both the settings and VALUE; put one of them into a file")
	}
	data, err := io.ReadAll(io.LimitReader(c.stdin, stdinMax))
	if err != nil {
		return nil, usage("the standard input: %v", err)
	}
	return data, nil
}

// namesStdin reports whether the file name stands for the standard input.
func namesStdin(name string) bool {
	return name == "/dev/stdin" || name == "/dev/fd/0" || name == "/proc/self/fd/0"
}

func (c *call) run(ctx context.Context) error {
	defer func() {
		for i := len(c.close) - 1; i >= 0; i-- {
			c.close[i]()
		}
	}()
	c.file = sync.OnceValues(c.readSettingsFile)
	c.credentials = sync.OnceValues(c.readCredentials)
	if !c.command.local {
		if err := c.checkMisspelledVariables(); err != nil {
			return err
		}
		c.warnOfSettings()
		_, _ = c.credentials() // now, so that a slow pipe takes none of the cell's time; dial reports the error
	}
	if !c.command.local && !c.command.lasts {
		var cancel func()
		ctx, cancel = c.bounded(ctx)
		defer cancel()
	}
	return c.command.run(ctx, c)
}

// warn tells of something that was given and does not count. The command goes on.
func (c *call) warn(format string, args ...any) { c.say(fmt.Errorf(format, args...)) }

// bounded gives a context that ends after --timeout.
func (c *call) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	t, err := c.target()
	if err != nil {
		return context.WithCancel(ctx) // dial says what is wrong
	}
	return context.WithTimeout(ctx, t.timeout)
}

// dial reaches the cell that the flags, the environment or a file name. The Client is closed when the command returns.
func (c *call) dial(ctx context.Context) (*chubby.Client, error) {
	t, err := c.target()
	if err != nil {
		return nil, err
	}
	return c.dialFor(ctx, t, t.timeout)
}

// patient is how long a command tries to reach the cell that waits without a limit.
const patient time.Duration = math.MaxInt64

// dialFor tries for as long as is given, which may be longer than the target's own timeout.
func (c *call) dialFor(ctx context.Context, t target, most time.Duration) (*chubby.Client, error) {
	o, err := c.dialOptions(t)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	// Who types a command looks at an empty line for ten seconds and does not know why. A log is told when others would give up.
	after, rest := t.timeout, "waiting"
	if isTerminal(c.stderr) {
		after = noticeAfter
	}
	if most < patient {
		rest += " " + short(most)
	}
	if after < most {
		notice := time.AfterFunc(after, func() {
			fmt.Fprintf(c.stderr, "chubby: no answer yet from %s (%s); %s\n", clean(strings.Join(t.addrs, ", ")), cmp.Or(t.from["addrs"], "default"), rest)
		})
		defer notice.Stop()
	}
	client, err := chubby.Dial(ctx, o)
	if err != nil {
		return nil, &unreachedError{err, t}
	}
	c.close = append(c.close, func() { client.Close() })
	return client, nil
}

const noticeAfter = 1500 * time.Millisecond

// unreachedError is why no cell was found.
type unreachedError struct {
	err error
	at  target
}

func (e *unreachedError) Error() string { return e.err.Error() }
func (e *unreachedError) Unwrap() error { return e.err }
