// Package secrets checks the promise of docs/security.md that logs and errors contain no credentials.
// Its tests make an operator's likely mistakes with made-up credentials, and search all output for them.
// The cases that need SQL drivers are in internal/test/databases.
package secrets

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
)

// CheckAbsent fails the test if text has 12 consecutive bytes of the credential, plain or
// as fmt and json print bytes.
func CheckAbsent(t *testing.T, text []byte, credential string) {
	t.Helper()
	for i := 0; i+12 <= len(credential); i++ {
		part := []byte(credential[i : i+12])
		if bytes.Contains(part, []byte(" ")) {
			continue // the type of a PEM block is no secret
		}
		for _, form := range []string{string(part), hex.EncodeToString(part), base64.StdEncoding.EncodeToString(part), strings.Trim(fmt.Sprint(part), "[]")} {
			if at := bytes.Index(text, []byte(form)); at >= 0 {
				t.Fatalf("the output has the credential: %q", text[max(0, at-80):at+len(form)])
			}
		}
	}
}

// Print prints values in the ways that programs log them.
func Print(out io.Writer, values ...any) {
	for _, v := range values {
		fmt.Fprintf(out, "%v %+v %#v\n", v, v, v)
		slog.New(slog.NewTextHandler(out, nil)).Info("value", "v", v)
		slog.New(slog.NewJSONHandler(out, nil)).Info("value", "v", v)
	}
}

// StartDownServer returns an address that closes every connection. Unlike a port at which nothing
// listens, it cannot be taken by another test.
func StartDownServer(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			c.Close()
		}
	}()
	return l.Addr().String()
}
