package credential

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf16"
)

// Reading a secret from a file ignores a trailing newline and refuses a secret that is too short.
func TestSecretIgnoresNewlineAndRefusesShortFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	secret := NewSecret()
	for _, end := range []string{"", "\n", "\r\n"} {
		if err := os.WriteFile(file, []byte(secret+end), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := Secret(file); err != nil || string(got) != secret {
			t.Errorf("with %q at the end: %q, %v", end, got, err)
		}
	}
	if err := os.WriteFile(file, []byte("too short\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Secret(file); err == nil || !strings.Contains(err.Error(), "chubby secret > "+file) {
		t.Errorf("a short secret: %v", err)
	}
	if NewSecret() == secret || Fingerprint([]byte(NewSecret())) == Fingerprint([]byte(secret)) {
		t.Error("two secrets are the same")
	}
}

// certificate returns a self-signed certificate and its key, in PEM.
func certificate(t *testing.T, name string) (cert, key []byte) {
	t.Helper()
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	c := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, c, c, public, private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})
}

// The TLS key pair and all CA certificates load correctly from PEM files that were saved with a
// byte-order mark or as UTF-16.
func TestTLSReadsPEMInAnyEncoding(t *testing.T) {
	dir := t.TempDir()
	cert, key := certificate(t, "n1")
	old, _ := certificate(t, "old authority")
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(append(old, cert...))
	for name, save := range map[string]func([]byte) []byte{
		"as made":         func(b []byte) []byte { return b },
		"byte-order mark": func(b []byte) []byte { return append([]byte("\ufeff"), b...) },
		"UTF-16": func(b []byte) []byte {
			text := binary.LittleEndian.AppendUint16(nil, 0xfeff)
			for _, unit := range utf16.Encode([]rune(string(bytes.ReplaceAll(b, []byte("\n"), []byte("\r\n"))))) {
				text = binary.LittleEndian.AppendUint16(text, unit)
			}
			return text
		},
	} {
		var files []string
		for i, b := range [][]byte{cert, key, append(old, cert...)} {
			files = append(files, filepath.Join(dir, string(rune('a'+i))))
			if err := os.WriteFile(files[i], save(b), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		conf, err := TLS(files[0], files[1], files[2], noWarning(t))
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if !conf.RootCAs.Equal(pool) {
			t.Errorf("%s: not both authorities are trusted", name)
		}
	}
}
