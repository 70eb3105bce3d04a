package candidacy

import (
	"sync/atomic"

	"github.com/chubbygo/chubby/internal/state/command"
)

// smallElection is the most registrations that are cheap enough to parse at each read.
const smallElection = 16

// Parser remembers the registrations of the last large election that it has read. A candidate reads
// all registrations several times, and few of them change in between. The zero value is ready, and
// is safe for concurrent use.
type Parser struct {
	last atomic.Pointer[[]*parsedFile] // sorted by path
}

// parsedFile is one version of a file in Dir. It never changes, because readers share it.
type parsedFile struct {
	Registration
	isRegistration bool
	data           string // a copy, which does not keep a whole response in memory
}

// parseFiles returns one parsedFile for each of the files, which are sorted by path.
func (p *Parser) parseFiles(files []command.Entry) []*parsedFile {
	var old []*parsedFile
	if last := p.last.Load(); last != nil {
		old = *last
	}
	parsed := make([]*parsedFile, len(files))
	for i := range files {
		f := &files[i]
		for len(old) > 0 && old[0].file < f.Path {
			old = old[1:]
		}
		// Equal revisions would not prove equal contents, because a new cell counts its revisions from the start.
		if len(old) > 0 && old[0].file == f.Path && old[0].created == f.Stat.Instance && old[0].data == string(f.Data) {
			parsed[i] = old[0]
			continue
		}
		c, ok := parseRegistration(f.Data)
		c.file, c.created = f.Path, f.Stat.Instance
		parsed[i] = &parsedFile{c, ok, string(f.Data)}
	}
	if len(parsed) > smallElection {
		p.last.Store(&parsed)
	}
	return parsed
}
