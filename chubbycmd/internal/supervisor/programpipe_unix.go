//go:build unix

package supervisor

import (
	"errors"
	"io"
	"strconv"
	"strings"
)

// argProgramPipe is Guard's first argument. The next argument is the descriptor of a pipe with the
// program's command line. If the guard had that command line in its own arguments, `pkill -f NAME`
// would kill the guard together with the program.
const argProgramPipe = "pipe"

// writeProgram sends a command line through a pipe. It begins with the number of words, so that
// readProgram can detect a truncated command line.
func writeProgram(to io.Writer, program []string) error {
	_, err := io.WriteString(to, strconv.Itoa(len(program))+"\x00"+strings.Join(program, "\x00")+"\x00")
	return err
}

func readProgram(from io.ReadCloser) ([]string, error) {
	b, err := io.ReadAll(from)
	words := strings.Split(string(b), "\x00")
	if n, _ := strconv.Atoi(words[0]); err == nil && (n < 1 || len(words) != n+2) {
		err = io.ErrUnexpectedEOF
	}
	if err := errors.Join(err, from.Close()); err != nil {
		return nil, err
	}
	return words[1 : len(words)-1], nil
}
