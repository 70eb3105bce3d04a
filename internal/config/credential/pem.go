package credential

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
)

// ErrSkipped means that one certificate of a file does not count, and the others do.
var ErrSkipped = errors.New("is left out")

const beginMark = "-----BEGIN "

// pemRepairs undoes what editors and cat do to PEM, which is ASCII. Package pem skips such a block
// without an error. Each part of a joined file can have an encoding of its own, so the marks of
// UTF-8 and UTF-16 go wherever they stand.
var pemRepairs = strings.NewReplacer("\xef\xbb\xbf", "", "\xff\xfe", "", "\xfe\xff", "", "\x00", "", "\u00a0", " ")

// readPEM reads a file in PEM, and returns it in the form that package pem takes.
func readPEM(file string) ([]byte, error) {
	raw, err := read(file)
	if err != nil {
		return nil, err
	}
	text := pemRepairs.Replace(string(raw))
	text = strings.ReplaceAll(text, "-----"+beginMark, "-----\n"+beginMark) // a part had no last line end
	var clean []byte
	for line := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '\n' || r == '\r' }) {
		clean = append(clean, strings.TrimSpace(line)...)
		clean = append(clean, '\n')
	}
	return clean, nil
}

// checkBundle returns ErrSkipped for each certificate in text that package x509 would leave out.
// Callers warn and do not refuse, because the cell may need only the other certificates.
func checkBundle(file string, text []byte) error {
	var errs []error
	number := 0
	for _, part := range bytes.Split(append([]byte("\n"), text...), []byte("\n"+beginMark))[1:] {
		kind, _, _ := bytes.Cut(part, []byte("-----"))
		if !bytes.HasSuffix(kind, []byte("CERTIFICATE")) {
			continue // a key
		}
		number++
		if err := checkCertificate(append([]byte(beginMark), part...)); err != nil {
			errs = append(errs, fmt.Errorf("%s: certificate %d %w: %v", file, number, ErrSkipped, err))
		}
	}
	return errors.Join(errs...)
}

func checkCertificate(text []byte) error {
	block, _ := pem.Decode(text)
	switch {
	case block == nil:
		return errors.New("its text is damaged or has no end")
	case block.Type != "CERTIFICATE" || len(block.Headers) > 0:
		return errors.New("it is no plain CERTIFICATE; convert it with: openssl x509")
	}
	_, err := x509.ParseCertificate(block.Bytes)
	return err
}
