package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"

	"github.com/chubbygo/chubby/internal/test/robust/worlds/world"
)

// A player plays worlds with one version of chubby. Calls may overlap.
type player interface {
	// play returns an error if there is no result, for example after a panic.
	play(context.Context, world.World) (world.Result, error)
}

// binary is a test binary of package play. Each play gets a process, because a cell that hangs cannot be
// closed.
type binary struct {
	path string
	log  bool
}

func (b binary) play(ctx context.Context, w world.World) (world.Result, error) {
	// The timeout is in real time. Only a play whose virtual time has stopped comes near it.
	cmd := exec.CommandContext(ctx, b.path, "-test.timeout=3m", "-play", "-world", w.String(), fmt.Sprint("-log=", b.log))
	cmd.Env = append(cmd.Environ(), "GOMAXPROCS=1", "GOGC=200", fmt.Sprint("REPLAY_SEED=", w.Seed+w.Play))
	cmd.Stderr = os.Stderr
	var result world.Result
	out, err := cmd.Output()
	if err == nil {
		err = json.Unmarshal(out, &result)
	}
	if err != nil {
		return result, fmt.Errorf("play %d: %w\n%s", w.Play, err, out)
	}
	return result, nil
}
