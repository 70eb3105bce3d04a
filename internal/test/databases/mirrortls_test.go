//go:build unix

package databases

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
)

// tlsCase has the settings of a URL, and a part of the error that a write then gets.
type tlsCase struct{ settings, want string }

const (
	connects  = "<nil>"
	untrusted = "unknown authority"
)

// A mirror encrypts and verifies as its URL says, and never falls back to a connection without TLS.
func TestMirrorURLUsesTLS(t *testing.T) {
	needServers(t)
	t.Parallel()
	cert, key, roots := writeCertificate(t)
	must(t, mysql.RegisterTLSConfig("private", &tls.Config{RootCAs: roots}))

	t.Run("PostgreSQL", func(t *testing.T) {
		s := startPostgresForPgx(t)
		d, port := s.createMirrorTable(t), findPort(t)
		restart := func(hostType string, args ...string) {
			s.runTool(t, filepath.Join(*postgresDir, "pg_ctl"), "stop", "-D", "data", "-m", "fast")
			must(t, os.WriteFile(filepath.Join(s.dir, "data", "pg_hba.conf"), []byte("local all all trust\n"+hostType+" all app 127.0.0.1/32 trust\n"), 0o644))
			s.source = func(dir, database string, _ timeouts) string {
				return fmt.Sprintf("host=%s port=%s user=postgres dbname=%s", dir, port, database)
			}
			s.runPostgres(t, append(args, "-h", "127.0.0.1", "-p", port)...)
		}
		url := "postgres://app@127.0.0.1:" + port + "/" + d.name + "?"
		restart("hostssl", "--ssl=on", "--ssl_cert_file="+cert, "--ssl_key_file="+key)
		checkTLS(t, url, []tlsCase{
			{"", connects}, {"sslmode=disable", "no encryption"}, {"sslmode=require", connects}, {"ssl=true", connects},
			{"sslmode=verify-full", untrusted}, {"sslaccept=strict", untrusted}, {"sslmode=verify-full&sslrootcert=" + cert, connects},
		})
		checkTLS(t, strings.Replace(url, "127.0.0.1", "localhost", 1), []tlsCase{
			{"sslmode=verify-full&sslrootcert=" + cert, "wanted to match localhost"}, {"sslmode=verify-ca&sslrootcert=" + cert, connects},
		})
		restart("host")
		checkTLS(t, url, []tlsCase{
			{"", connects}, {"sslmode=require", "refused TLS"}, {"ssl=true", "refused TLS"}, {"ssl-mode=REQUIRED", "refused TLS"},
		})
	})
	for name, start := range map[string]func(testing.TB, ...string) *server{"MariaDB": startMariaDBWith, "MySQL": startMySQLWith} {
		t.Run(name, func(t *testing.T) {
			serve := func(args ...string) (url string) {
				port := findPort(t)
				s := start(t, append(args, "--skip-networking=0", "--bind-address=127.0.0.1", "--port="+port)...)
				return "mysql://root@127.0.0.1:" + port + "/" + s.createMirrorTable(t).name + "?"
			}
			url := serve("--ssl-cert="+cert, "--ssl-key="+key, "--require-secure-transport=ON")
			checkTLS(t, url, []tlsCase{
				{"", connects}, {"ssl-mode=REQUIRED", connects}, {"sslmode=require", connects},
				{"ssl-mode=VERIFY_CA", untrusted}, {"ssl-mode=VERIFY_IDENTITY", untrusted}, {"sslaccept=strict", untrusted},
				{"ssl=true", untrusted}, {"ssl-mode=VERIFY_IDENTITY&tls=private", connects},
			})
			// Without accounts, MariaDB does not insist on TLS. And MySQL without a certificate makes itself one.
			if name == "MySQL" {
				checkTLS(t, url, []tlsCase{{"ssl-mode=DISABLED", "insecure transport"}})
			} else {
				checkTLS(t, serve("--skip-ssl"), []tlsCase{
					{"", connects}, {"ssl-mode=REQUIRED", "does not support TLS"}, {"ssl=true&allowFallbackToPlaintext=true", "does not support TLS"},
				})
			}
		})
	}
}

func checkTLS(t *testing.T, url string, cases []tlsCase) {
	t.Helper()
	for _, c := range cases {
		if err := overwrite(t.Context(), openURL(t, url+c.settings), "head", "value"); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s%s: got %v, want %q", url, c.settings, err, c.want)
		}
	}
}

// findPort returns a port that was free just now.
func findPort(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	return fmt.Sprint(l.Addr().(*net.TCPAddr).Port)
}

// writeCertificate returns the files of a certificate for 127.0.0.1 that is its own CA. The servers can read them.
func writeCertificate(t *testing.T) (certFile, keyFile string, roots *x509.CertPool) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "database"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must(t, err)
	dir := makeDir(t)
	certFile, keyFile, roots = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"), x509.NewCertPool()
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	roots.AppendCertsFromPEM(cert)
	must(t, os.WriteFile(certFile, cert, 0o600))
	must(t, os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}), 0o600))
	if os.Geteuid() == 0 {
		for _, file := range []string{dir, certFile, keyFile} {
			must(t, os.Chown(file, nobody, nobody))
		}
	}
	return certFile, keyFile, roots
}
