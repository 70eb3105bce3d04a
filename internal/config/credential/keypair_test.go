package credential

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// A key that came from a pipe is not read again when the pipe's modification time changes, because a
// second read could block.
func TestKeyFromPipeIsNotReloaded(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	cert, key := certificate(t, "n0")
	p := &keyPairFiles{certFile: filepath.Join(t.TempDir(), "cert"), keyFile: fmt.Sprintf("/dev/fd/%d", r.Fd()), warn: noWarning(t)}
	if err := os.WriteFile(p.certFile, cert, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(key); err != nil {
		t.Fatal(err)
	}
	w.Close()
	for i := range 2 {
		if err := os.Chtimes(p.keyFile, time.Time{}, time.Unix(1e9+int64(i), 0)); err != nil {
			t.Skip("pipes have no names or times here")
		}
		if _, err := p.load(); err != nil {
			t.Fatal(err)
		}
	}
}
