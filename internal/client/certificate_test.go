package client_test

import (
	"context"
	"crypto/tls"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/chubbygo/chubby/internal/client"
	"github.com/chubbygo/chubby/internal/test/memnet"
	"github.com/chubbygo/chubby/internal/test/testca"
	"github.com/chubbygo/chubby/internal/transport"
	"github.com/chubbygo/chubby/internal/transport/mtls"
)

// expiryLog counts a client's warnings about its certificate.
type expiryLog struct {
	slog.Handler
	warnings atomic.Int64
}

func (l *expiryLog) Enabled(context.Context, slog.Level) bool { return true }

func (l *expiryLog) Handle(_ context.Context, r slog.Record) error {
	if r.Message == client.CertificateMessage && r.Level == slog.LevelWarn {
		l.warnings.Add(1)
	}
	return nil
}

// wantAfter waits for d, and checks the number of warnings since its last call.
func (l *expiryLog) wantAfter(t *testing.T, d time.Duration, want int64) {
	t.Helper()
	time.Sleep(d)
	synctest.Wait()
	if got := l.warnings.Swap(0); got != want {
		t.Errorf("got %d warnings in %v, want %d", got, d, want)
	}
}

func newSecurity(t *testing.T, conf *tls.Config, id string) *mtls.Security {
	t.Helper()
	security, err := mtls.New(conf, mtls.Secrets{}, id, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return security
}

// A client warns daily from the last twelfth of its certificate's life, but at most 14 days ahead.
func TestClientWarnsBeforeCertificateExpires(t *testing.T) {
	const day = 24 * time.Hour
	for name, test := range map[string]struct{ life, notice time.Duration }{
		"an hour": {time.Hour, 5 * time.Minute},
		"60 days": {60 * day, 5 * day},
		"a year":  {365 * day, 14 * day},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ends := time.Now().Add(test.notice + 150*time.Second)
				conf := testca.New(t).WithDates(ends.Add(-test.life), ends).Issue(t, "app")
				log, o := new(expiryLog), config(memnet.New()) // Without members, a day passes quickly.
				o.Security, o.Logger = newSecurity(t, conf, ""), slog.New(log)
				r, err := client.New(o)
				if err != nil {
					t.Fatal(err)
				}
				defer r.Close()
				log.wantAfter(t, 2*time.Minute, 0)
				log.wantAfter(t, time.Minute, 1)
				log.wantAfter(t, day-time.Minute, 0)
				log.wantAfter(t, time.Minute, 1)
			})
		})
	}
}

// A client warns of each certificate that is renewed too late, and of none that is renewed in time.
func TestClientWarnsOnlyOfLateRenewals(t *testing.T) {
	for name, test := range map[string]struct {
		life, renewedAfter time.Duration
		warnings           int64 // for each certificate
	}{
		"after two thirds":      {5 * time.Minute, 200 * time.Second, 0},
		"just before the check": {5 * time.Minute, 270 * time.Second, 0},
		"too late":              {250 * time.Second, 245 * time.Second, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca, net := testca.New(t), memnet.New()
				m := newMemberWith(t, net, "a", 1, 1, func(o *transport.Config) {
					o.Security = newSecurity(t, ca.Issue(t, o.ID), o.ID)
				})
				var current atomic.Pointer[tls.Certificate]
				renew := func() *tls.Config {
					conf := ca.WithDates(time.Now(), time.Now().Add(test.life)).Issue(t, "app")
					current.Store(&conf.Certificates[0])
					return conf
				}
				conf := renew() // Certificates keeps the first certificate, but the callback takes precedence.
				conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
					time.Sleep(time.Millisecond) // as if it read a file
					return current.Load(), nil
				}
				log, o := new(expiryLog), config(net, m)
				o.Security, o.Logger = newSecurity(t, conf, ""), slog.New(log)
				dial(t, o)
				for range 2 {
					log.wantAfter(t, test.renewedAfter, test.warnings)
					renew()
				}
			})
		})
	}
}
