// Command cluster shows what a service does with chubby: three processes, and the leader is killed.
//
//	go run ./examples/cluster
//
// It starts three node processes on ports 8900, 8901 and 8902, with their data in a temporary directory. Then you see:
//
//   - the three services, each with a node in it, elect a leader; its process is killed, and another service takes over, with a
//     larger fencing token: on Linux at once, by Options.ReleaseOnCrash, and elsewhere after a short lease;
//   - a lock that protects a resource: a request with an old fencing token comes late and is refused;
//   - a message that the leader publishes and the others read;
//   - a name server, from which the killed service has gone by itself;
//   - set, get and compare-and-swap on different nodes;
//   - the killed process come back and catch up with what it missed;
//   - the address of a page that shows who leads, holds and waits, and what has happened.
//
// It takes a few seconds, ends by itself, leaves nothing running and nothing on disk. With -stay the cell runs on, and its page stays open,
// until you type Ctrl-C. If other programs have the ports, use
// -ports 9000,9001,9002.
//
// The nodes read the configuration files of ChubbyGo, in config. With -files the last lines say what each field became. A new
// program needs no such files: it fills in chubby.Options.
//
// Reading: main.go sets the stage, show.go is the play, node.go what a service does with chubby. The type resource is what a lock
// protects. process.go and protocol.go are how the parent talks to its processes, which has nothing to do with chubby.
package main

import (
	"context"
	"embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
)

// configs are the files as the seed prints them.
//
//go:embed config
var configs embed.FS

const (
	seedPorts = "8900,8901,8902"
	showTime  = 2 * time.Minute // for all of it; on a machine that is not overloaded it takes a tenth of that
)

func main() {
	var err error
	if config := os.Getenv(nodeEnv); config != "" {
		err = runNode(config, os.Stdin, os.Stdout)
	} else {
		ports := flag.String("ports", seedPorts, "three ports in place of those in the configuration files")
		files := flag.Bool("files", false, "say at the end what the fields of ChubbyGo's configuration files became")
		stay := flag.Bool("stay", false, "keep the cell and its page open at the end, until Ctrl-C")
		flag.Parse()
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		err = run(ctx, os.Stdout, strings.Split(*ports, ","), *files, *stay)
		stop()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "cluster:", err)
		os.Exit(1)
	}
}

// run gives the whole show on three ports and writes what happens to out, with files also what the configuration files say. With stay
// the cell runs until ctx ends.
func run(ctx context.Context, out io.Writer, ports []string, files, stay bool) (err error) {
	user := ctx
	ctx, cancel := context.WithTimeout(ctx, showTime)
	defer cancel()
	dir, err := os.MkdirTemp("", "chubby-cluster-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	s := &show{out: out, dir: dir, begun: time.Now()}
	if err := s.configure(ports); err != nil {
		return err
	}
	defer func() {
		cancel() // whoever still waits for an answer
		err = errors.Join(err, s.close())
	}()
	for _, step := range []func(context.Context) error{
		s.elect, s.protect, s.publish, s.lookUp, s.store, s.comeBack, s.page,
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	if stay {
		s.stay(user)
	}
	if err := s.close(); err != nil {
		return err
	}
	s.say("all three processes have closed; this took %.1f s", time.Since(s.begun).Seconds())
	if files {
		s.tellFiles()
	}
	return nil
}

// configure writes the configuration files and reads them as every program would.
func (s *show) configure(ports []string) error {
	seed := strings.Split(seedPorts, ",")
	if len(ports) != len(seed) || slices.Contains(ports, "") {
		return fmt.Errorf("-ports %s: use three ports, such as %s", strings.Join(ports, ","), seedPorts)
	}
	var pairs []string
	for i := range seed {
		pairs = append(pairs, ":"+seed[i], ":"+ports[i])
	}
	rewrite := strings.NewReplacer(pairs...)
	files, err := fs.ReadDir(configs, "config")
	if err != nil {
		return err
	}
	for _, f := range files {
		text, err := configs.ReadFile("config/" + f.Name())
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(s.dir, f.Name()), []byte(rewrite.Replace(string(text))), 0o600); err != nil {
			return err
		}
	}
	for _, name := range []string{"A", "B", "C"} {
		p := &performer{name: name, config: "server_config_" + strings.ToLower(name) + ".json"}
		if p.opts, err = chubby.LoadServerConfig(filepath.Join(s.dir, p.config)); err != nil {
			return err
		}
		s.cast = append(s.cast, p)
	}
	if s.client, err = chubby.LoadClientConfig(filepath.Join(s.dir, "client_config.json")); err != nil {
		return err
	}
	return s.checkPorts()
}

// tellFiles says what each field of the configuration files became.
func (s *show) tellFiles() {
	s.title("ChubbyGo's configuration files")
	for _, p := range s.cast {
		s.say("%s: node %s listens on %s and keeps its data in %s", p.config, p.name, p.opts.Listen, p.opts.Dir)
	}
	o := s.cast[0].opts
	s.say("maxreries: a node waits for the others as long as ChubbyGo's, in %d tries, the first one for timeout_entry %v", o.StartAttempts, o.StartInterval)
	s.say("maxraftstate %d: bytes of the log; at 85 %% of it a snapshot replaces the log", o.MaxLogBytes)
	s.say("persistencestrategy %s: when writes reach the disk; with everysec, if two machines lose power at once, the last second",
		[]string{"always", "everysec", "no"}[o.Sync])
	s.say("   of writes can be lost; with always, nothing")
	s.say("chubbygomapstrategy %s: the index for reads of one path", []string{"none", "concurrentmap", "syncmap"}[o.Map])
	s.say("client_config.json: clients find the cell at %s, with maxreries %d", strings.Join(s.client.Addrs, ", "), s.client.MaxRetries)
}

// checkPorts tells in time, and with the cure, that somebody else has a port.
func (s *show) checkPorts() error {
	var errs []error
	for _, p := range s.cast {
		l, err := net.Listen("tcp", p.opts.Listen)
		if err == nil {
			err = l.Close()
		}
		if err != nil {
			errs = append(errs, err)
		}
	}
	if errs != nil {
		return fmt.Errorf("the nodes cannot have their ports: stop what uses them, or choose others with -ports 9000,9001,9002: %w", errors.Join(errs...))
	}
	return nil
}

// resource is what a lock protects. It could be a server in another data centre: it does not know the cell, and imports
// fence, which needs nothing but the standard library. It takes writes from the newest holder of the lock that it has seen.
type resource struct {
	guard *fence.Guard // made for the lock

	mu       sync.Mutex // around check and write, so that nothing newer comes between
	contents string
}

func (r *resource) write(s fence.Sequencer, contents string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.guard.Check(s); err != nil {
		return err
	}
	r.contents = contents
	return nil
}
