// Package stacks tells where the goroutines of a service under test are. It is the only part of
// chubbytest that reads text from the Go runtime. That text can change with each release of Go, so each
// function says what it does with text that it does not know.
package stacks

import (
	"fmt"
	"path"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// Frame is one call in a stack.
type Frame struct {
	Function string // with its import path
	Place    string // file:line
}

// Stack is the calls of a goroutine, innermost first.
type Stack []Frame

// Current returns the stack of the calling goroutine.
func Current() (s Stack) {
	pcs := make([]uintptr, 64)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(1, pcs)])
	for more := true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		s = append(s, Frame{f.Function, f.File + ":" + strconv.Itoa(f.Line)})
	}
	return s
}

// CurrentGoroutine returns the IDs of the calling goroutine, and of the goroutine that has started it.
// They are 0 if the runtime's text is unknown.
func CurrentGoroutine() (id, parent int) {
	head, tail, _ := strings.Cut(string(debug.Stack()), " in goroutine ")
	_, _ = fmt.Sscanf(head, "goroutine %d", &id)
	_, _ = fmt.Sscan(tail, &parent)
	return id, parent
}

// Service returns the frames that belong neither to chubby nor to the standard library.
func (s Stack) Service() Stack {
	return slices.DeleteFunc(slices.Clone(s), func(f Frame) bool { return !isServiceCode(f.Function) })
}

// Calls reports whether s has a function whose name ends in suffix.
func (s Stack) Calls(suffix string) bool {
	return slices.ContainsFunc(s, func(f Frame) bool { return strings.HasSuffix(f.Function, suffix) })
}

// Where returns ", in" and the lines of the Outline, or "" if there are none.
func (s Stack) Where() string {
	if frames := s.Outline(); len(frames) > 0 {
		return ", in\n    " + strings.Join(frames, "\n    ")
	}
	return ""
}

// Outline describes up to three of the service's frames. Of a longer stack it includes the outermost
// frame, which tells what the goroutine is for.
func (s Stack) Outline() (frames []string) {
	if s = s.Service(); len(s) > 3 {
		s = Stack{s[0], s[1], s[len(s)-1]}
	}
	for _, f := range s {
		frames = append(frames, path.Base(f.Function)+" ("+path.Base(f.Place)+")")
	}
	return frames
}

// modules returns the import paths below which the program has code outside the standard library, if
// their first element has no dot, as with a module called "orders".
var modules = sync.OnceValue(func() []string {
	paths := []string{"main", "command-line-arguments"}
	if info, ok := debug.ReadBuildInfo(); ok {
		paths = append(paths, info.Main.Path)
		for _, m := range info.Deps {
			paths = append(paths, m.Path)
		}
	}
	return paths
})

func isServiceCode(function string) bool {
	if rest, ok := strings.CutPrefix(function, "github.com/chubbygo/chubby"); ok {
		library := []string{".", "/internal/", "/chubbyhttp.", "/chubbytest.", "/chubbytest/", "/fence.", "/fence/", "/recipes."}
		return !slices.ContainsFunc(library, func(p string) bool { return strings.HasPrefix(rest, p) })
	}
	if first, _, nested := strings.Cut(function, "/"); nested && strings.Contains(first, ".") {
		return !strings.HasPrefix(function, "github.com/hashicorp/raft")
	}
	return slices.ContainsFunc(modules(), func(module string) bool {
		rest, ok := strings.CutPrefix(function, module)
		return ok && strings.IndexAny(rest, "./_") == 0
	})
}
