package mixed

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

var builds = flag.String("builds", "", "the `directory` whose folders last and next have the programs chubby and service")

// release names a build, and its folder in the directory of -builds.
type release string

const (
	last release = "last" // the last release
	next release = "next" // the checkout
)

func (r release) program(name string) string { return filepath.Join(*builds, string(r), name) }

// process is one run of the service. Only the goroutine of its test may use it.
type process struct {
	name    string // such as "a-last-1": the ID, the release, and the number of the start
	id      string
	release release
	log     string // the file that gets the standard error

	cmd       *exec.Cmd
	requests  io.WriteCloser
	responses *json.Decoder
}

func (p *process) start(env []string, ledger string) error {
	log, err := os.Create(p.log)
	if err != nil {
		return err
	}
	defer log.Close() // the process has its own descriptor
	p.cmd = exec.Command(p.release.program("service"), p.name, ledger)
	p.cmd.Env, p.cmd.Stderr = env, log
	if p.requests, err = p.cmd.StdinPipe(); err != nil {
		return err
	}
	output, err := p.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	p.responses = json.NewDecoder(output)
	return p.cmd.Start()
}

// call returns an error only if the process has exited or hangs.
func (p *process) call(request Request) (response Response, err error) {
	defer time.AfterFunc(patience, p.signalKill).Stop()
	if _, err = fmt.Fprintln(p.requests, request); err == nil {
		err = p.responses.Decode(&response)
	}
	if err != nil {
		return Response{}, fmt.Errorf("%s has exited, or hangs in the request %q: %w", p.name, request, err)
	}
	return response, nil
}

// stop lets the process end its work and call Close, as on SIGTERM.
func (p *process) stop() error {
	defer time.AfterFunc(patience, p.signalKill).Stop()
	return errors.Join(p.requests.Close(), p.cmd.Wait())
}

// kill ends the process as a crash would, and waits for it.
func (p *process) kill() {
	p.signalKill()
	_ = p.cmd.Wait() // it reports the signal, or that the process has been waited for
}

func (p *process) signalKill() {
	_ = p.cmd.Process.Kill() // it fails only if the process has exited
}

// lastLines returns the end of the process's log.
func (p *process) lastLines() string {
	text, err := os.ReadFile(p.log)
	if err != nil {
		return err.Error()
	}
	lines := strings.SplitAfter(string(text), "\n")
	return strings.Join(lines[max(0, len(lines)-25):], "")
}
