package health

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
	"github.com/chubbygo/chubby/internal/config/credential"
	"github.com/chubbygo/chubby/internal/test/testca"
)

// withCertificates makes the nodes report certificates that are valid for another year.
func (f *fixture) withCertificates() *fixture {
	for i := range f.answers {
		f.status(i).CertificateEnds = now.AddDate(1, 0, 0)
	}
	return f
}

// A voter that rejects the caller's certificate may depend on its open connections, so the status does
// not count on that voter.
func TestVoterWithAnotherCAIsNoSpare(t *testing.T) {
	for voters, want := range map[int]string{3: "none may fail", 5: "one may fail"} {
		f := healthy(voters).withCertificates()
		f.lose(errOtherSecret, 20*time.Millisecond, 1)
		wantInOrder(t, Evaluate(f.answers, f.view).Text(), want, "before you stop a member")
	}
}

// If a member has another CA, every finding advises new files, and none blames the command alone.
func TestFindingsAgreeOnCertificates(t *testing.T) {
	for name, c := range map[string]struct {
		cell                  *fixture
		noQuorum, withoutDisk bool
	}{
		"quorum, disks":       {cell: healthy(3)},
		"quorum, no disks":    {cell: healthy(3).expect(3), withoutDisk: true},
		"no quorum, disks":    {cell: healthy(3), noQuorum: true},
		"no quorum, no disks": {cell: healthy(3).expect(3), noQuorum: true, withoutDisk: true},
	} {
		t.Run(name, func(t *testing.T) {
			f, want := c.cell.withCertificates(), 1
			f.lose(errOtherSecret, time.Minute, 1)
			if c.noQuorum {
				f.lose(refused, time.Minute, 2)
				f.leaderless()
				want = 2
			}
			r := Evaluate(f.answers, f.view)
			if len(r.Findings) != want {
				t.Fatalf("got %d findings, want %d:\n%s", len(r.Findings), want, r.Advice())
			}
			for _, finding := range r.Findings {
				wantInOrder(t, finding.Cure, "all nodes and this command the same CAs", "need no restart", "Restart only")
				if strings.Contains(finding.Cure, "before you restart any node") != c.withoutDisk {
					t.Errorf("got %q, want a check before any restart: %t", finding.Cure, c.withoutDisk)
				}
			}
		})
	}
}

// certificateFiles is a directory with a certificate file and a CA file for each process.
type certificateFiles struct {
	t       *testing.T
	dir     string
	version int64 // gives each certificate its own modification time, because the file system's clock may be coarse
}

// issue gives the process a certificate from ca, and makes the process trust only ca.
func (f *certificateFiles) issue(id string, ca *testca.CA) {
	encode := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	file, cert := filepath.Join(f.dir, id), ca.Issue(f.t, id).Certificates[0]
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	f.version += 10
	err = errors.Join(err,
		os.WriteFile(file, append(encode("CERTIFICATE", cert.Certificate[0]), encode("PRIVATE KEY", key)...), 0o600),
		os.Chtimes(file, time.Time{}, time.Unix(1e9+f.version, 0)),
		os.WriteFile(file+".ca", encode("CERTIFICATE", ca.Cert.Raw), 0o600))
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *certificateFiles) load(id string) *tls.Config {
	file := filepath.Join(f.dir, id)
	conf, err := credential.TLS(file, file, file+".ca", func(error) {})
	if err != nil {
		f.t.Fatal(err)
	}
	return conf
}

// If one member gets another CA and the Raft leader then crashes, the advised new files bring the cell
// back with its keys, and without a restart.
func TestAdvisedCertificateFilesRestoreQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		ca, files := testca.New(t), &certificateFiles{t: t, dir: t.TempDir()}
		for _, id := range []string{"n0", "n1", "n2", "doctor"} {
			files.issue(id, ca)
		}
		cell := chubbytest.NewCell(t, 3, func(o *chubby.Options) { o.TLS = files.load(o.ID) })
		var doctor chubby.DialOptions
		cell.DialWith(func(o *chubby.DialOptions) {
			o.TLS = files.load("doctor")
			doctor = *o
		})
		report := func() string {
			answers, err := chubby.Probe(ctx, doctor)
			if err != nil {
				t.Fatal(err)
			}
			r := Evaluate(answers, View{Now: time.Now()})
			return r.Text() + r.Advice()
		}
		if _, err := cell.Leader().Set(ctx, "/key", []byte("value")); err != nil {
			t.Fatal(err)
		}
		leader := cell.Index(cell.Leader())
		odd, other := (leader+1)%3, (leader+2)%3
		oddID := cell.Node(odd).Status().ID

		files.issue(oddID, testca.New(t))
		wantInOrder(t, report(), "none may fail")

		cell.Crash(leader)
		cell.Partition([]int{odd}, []int{other})
		time.Sleep(time.Minute) // long enough for every connection to time out
		cell.Heal()
		wantInOrder(t, report(), "NO MAJORITY", "need no restart")

		files.issue(oddID, ca)
		if e, err := cell.Node(other).Get(ctx, "/key"); err != nil || string(e.Data) != "value" {
			t.Errorf("got %q, %v, want the key's value", e.Data, err)
		}
	})
}
