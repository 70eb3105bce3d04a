package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

const (
	moduleDir = "internal/test/robust"
	replayDir = "./internal/test/replay"
)

// builder compiles package play, with the checkout's chubby or with that of a commit.
type builder struct {
	root   string // of the checkout
	temp   string
	replay bool
}

func newBuilder(ctx context.Context, replay bool) (*builder, error) {
	b := new(builder)
	root, err := b.output(ctx, "go", "list", "-m", "-f", "{{.Dir}}", "github.com/chubbygo/chubby")
	if err != nil {
		return nil, err
	}
	b.root = strings.TrimSpace(root)
	if replay {
		_, err := b.output(ctx, "go", "run", replayDir, "-check")
		if b.replay = err == nil; !b.replay {
			fmt.Println("playing without replay, so a play may not repeat")
		}
	}
	b.temp, err = os.MkdirTemp("", "worlds")
	return b, err
}

// close removes the binaries.
func (b *builder) close() { os.RemoveAll(b.temp) }

// build returns the path of a test binary. An empty commit stands for the checkout.
func (b *builder) build(ctx context.Context, commit string) (string, error) {
	dir, err := os.MkdirTemp(b.temp, "")
	if err != nil {
		return "", err
	}
	args := []string{"test", "-C", moduleDir}
	if b.replay {
		args = []string{"run", replayDir, "-C", moduleDir}
	}
	if commit != "" {
		overlay, err := b.writeOverlay(ctx, commit, dir)
		if err != nil {
			return "", err
		}
		args = append(args, "-overlay", overlay)
	}
	path := filepath.Join(dir, "play.exe") // Windows needs the extension
	_, err = b.output(ctx, "go", append(args, "./worlds/play", "-c", "-o", path)...)
	return path, err
}

// writeOverlay returns an overlay for go build that turns the checkout into a commit, except for the
// worlds and their links. Unlike a second tree, an overlay lets unchanged packages stay compiled.
func (b *builder) writeOverlay(ctx context.Context, commit, dir string) (string, error) {
	paths := []string{"--", ":!*_test.go", ":!" + moduleDir + "/worlds", ":!internal/test/poorlink"}
	changed, err := b.listFiles(ctx, "diff", append([]string{"--name-only", "--no-renames", commit}, paths...)...)
	if err != nil {
		return "", err
	}
	untracked, err := b.listFiles(ctx, "ls-files", append([]string{"--others", "--exclude-standard"}, paths...)...)
	if err != nil {
		return "", err
	}
	committed, err := b.listFiles(ctx, "ls-tree", "-r", "--name-only", commit)
	if err != nil {
		return "", err
	}
	replace := make(map[string]string)
	for i, name := range append(changed, untracked...) {
		var substitute string // an empty one hides the file
		if slices.Contains(committed, name) {
			content, err := b.output(ctx, "git", "show", commit+":"+name)
			if err != nil {
				return "", err
			}
			substitute = filepath.Join(dir, fmt.Sprint(i))
			if err := os.WriteFile(substitute, []byte(content), 0o600); err != nil {
				return "", err
			}
		}
		replace[filepath.Join(b.root, name)] = substitute
	}
	text, err := json.Marshal(struct{ Replace map[string]string }{replace})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, text, 0o600)
}

// listFiles runs a command of git that prints the names of files.
func (b *builder) listFiles(ctx context.Context, command string, args ...string) ([]string, error) {
	out, err := b.output(ctx, "git", append([]string{command, "-z"}, args...)...)
	return strings.FieldsFunc(out, func(r rune) bool { return r == 0 }), err
}

// output runs a program in the root of the checkout.
func (b *builder) output(ctx context.Context, program string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Stderr = b.root, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w", program, strings.Join(args, " "), err)
	}
	return string(out), nil
}
