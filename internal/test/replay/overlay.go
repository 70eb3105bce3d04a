package main

import (
	"crypto/sha256"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// added has the files that packages of the standard library get in addition.
//
//go:embed std
var added embed.FS

// toolchain is the Go that the go command uses. The names are those of "go env".
type toolchain struct{ GOROOT, GOVERSION, GOMODCACHE string }

func findToolchain() (toolchain, error) {
	var tools toolchain
	cmd := exec.Command("go", "env", "-json", "GOROOT", "GOVERSION", "GOMODCACHE")
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return tools, fmt.Errorf("go env: %w", err)
	}
	return tools, json.Unmarshal(out, &tools)
}

// checkSupport returns the reason if tests cannot be replayed with this Go.
func (t toolchain) checkSupport() error {
	release, _, _ := strings.Cut(t.GOVERSION, " ") // experiments follow the version
	if !slices.Contains(knownVersions, version.Lang(release)) {
		return fmt.Errorf("this is %s, and replay knows only %s; see knownVersions in internal/test/replay/edits.go",
			t.GOVERSION, strings.Join(knownVersions, ", "))
	}
	if strings.HasPrefix(t.GOROOT, t.GOMODCACHE+string(filepath.Separator)) {
		return fmt.Errorf("GOTOOLCHAIN has downloaded %s, and go allows no overlay in the module cache; install that version",
			t.GOVERSION)
	}
	return nil
}

// editLibrary returns the contents of the edited and added files of the standard library, by their
// full paths.
func (t toolchain) editLibrary() (map[string][]byte, error) {
	if err := t.checkSupport(); err != nil {
		return nil, err
	}
	src, files := filepath.Join(t.GOROOT, "src"), make(map[string][]byte)
	var errs []error
	for _, e := range edits {
		errs = append(errs, e.apply(src, files))
	}
	if err := errors.Join(errs...); err != nil {
		return nil, fmt.Errorf("the edits do not fit %s: %w", t.GOVERSION, err)
	}
	return files, fs.WalkDir(added, "std", func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			name := strings.TrimSuffix(strings.TrimPrefix(path, "std/"), ".txt")
			files[filepath.Join(src, name)], err = added.ReadFile(path)
		}
		return err
	})
}

// apply makes the edit in files. It reads a file from src if no earlier edit has changed it.
func (e edit) apply(src string, files map[string][]byte) error {
	names, err := fs.Glob(os.DirFS(src), e.file)
	if err != nil {
		return err
	}
	old, fits := regexp.MustCompile(e.old), false
	for _, name := range names {
		path := filepath.Join(src, name)
		text, edited := files[path]
		if !edited {
			if text, err = os.ReadFile(path); err != nil {
				return err
			}
		}
		if old.Match(text) {
			files[path], fits = old.ReplaceAll(text, []byte(e.new)), true
		}
	}
	if !fits {
		return fmt.Errorf("%s has nothing like %s", e.file, e.old)
	}
	return nil
}

// writeOverlay saves the files, and returns the argument for go test's -overlay. If more is not
// empty, it names another overlay, which is included.
func writeOverlay(files map[string][]byte, more string) (string, error) {
	overlay := struct{ Replace map[string]string }{make(map[string]string)}
	if more != "" {
		text, err := os.ReadFile(more)
		if err != nil {
			return "", err
		}
		if err := json.Unmarshal(text, &overlay); err != nil {
			return "", fmt.Errorf("%s: %w", more, err)
		}
	}
	for path, content := range files {
		saved, err := saveInCache(content, ".go")
		if err != nil {
			return "", err
		}
		overlay.Replace[path] = saved
	}
	text, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	return saveInCache(text, ".json")
}

// saveInCache writes a file into the user's cache, where a debugger finds it later, and returns its
// path. The name is the hash of the content, and appears by a rename, so several runs can share it.
func saveInCache(content []byte, extension string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "chubby-replay")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	path := filepath.Join(dir, fmt.Sprintf("%.8x%s", sha256.Sum256(content), extension))
	temporary := fmt.Sprint(path, ".", os.Getpid())
	if err := os.WriteFile(temporary, content, 0o600); err != nil {
		return "", err
	}
	return path, os.Rename(temporary, path)
}
