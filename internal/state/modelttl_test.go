package state

import (
	"cmp"
	"slices"

	"github.com/chubbygo/chubby/internal/state/command"
)

// passTime is the model's version of KindPassTime, which starts and expires TTLs. It scans all
// files instead of keeping an index.
func (m *model) passTime(term uint64, c *command.Command) command.Result {
	for _, path := range c.Paths {
		m.reap(path)
	}
	switch {
	case c.Term != term:
		return command.Result{Code: command.Void}
	case m.level < 4:
		return command.Result{Code: command.BadCommand}
	}
	m.time = max(m.time, c.Time)
	var made []string
	for path, f := range m.files {
		if f.ttl > 0 && f.end == 0 && f.instance <= c.Revision {
			made = append(made, path)
		}
	}
	slices.SortFunc(made, func(a, b string) int {
		return cmp.Or(cmp.Compare(m.files[a].instance, m.files[b].instance), cmp.Compare(a, b))
	})
	for _, path := range made[:min(len(made), m.room)] {
		f := m.files[path]
		f.end = m.time + f.ttl + f.ttl/49 + 2
		m.files[path] = f
	}
	for _, path := range c.Paths {
		f := m.files[path]
		switch {
		case f.end == 0 || f.end > m.time:
		case len(m.at(path, true)) > 0:
			f.end = m.time + 10_000
			m.files[path] = f
		default:
			m.remove(path)
		}
	}
	return command.Result{}
}
