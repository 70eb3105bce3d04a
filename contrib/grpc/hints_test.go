package chubbygrpc_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
	"github.com/chubbygo/chubby/internal/test/testca"
)

// callBriefly makes a unary call with a deadline of 3 s.
func (s *shop) callBriefly(conn *grpc.ClientConn, options ...grpc.CallOption) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Second)
	defer cancel()
	return conn.Invoke(ctx, "/shop/Order", new(message), new(message), options...)
}

// A call that finds no server names the path at which it has looked, which shows a missing slash in the
// target. The error stays a plain status, because some libraries find its code with a type assertion.
func TestCallWithoutServerNamesPath(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.start(0)
		client := s.cell.Node(2).Client
		for text, conn := range map[string]*grpc.ClientConn{
			"nobody leads at /leader":       s.dial("chubby-leader://orders/leader", chubbygrpc.ToLeader(client)...),
			"the group /web has no members": s.dial("chubby://service/web", grpc.WithResolvers(chubbygrpc.NewBuilder(client))),
		} {
			conn.Connect()
			time.Sleep(time.Second) // the cell responds
			for waits, code := range map[bool]codes.Code{true: codes.DeadlineExceeded, false: codes.Unavailable} {
				err := s.callBriefly(conn, grpc.WaitForReady(waits))
				plain, ok := err.(interface{ GRPCStatus() *status.Status })
				if !ok || plain.GRPCStatus().Code() != code || !strings.Contains(err.Error(), text) {
					t.Errorf("got %T %q, want a plain status with %v and %q", err, err, code, text)
				}
			}
		}
	})
}

// A call that the last leader has executed does not look as if it had only waited for a leader.
func TestExecutedCallDoesNotBlameMissingLeader(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.linger = 5 * time.Second
		s.after(time.Second, s.start(0).resign)
		err := s.callBriefly(s.dialLeader())
		if status.Code(err) != codes.DeadlineExceeded || strings.Contains(err.Error(), orders) || s.orders.Load() != 1 {
			t.Errorf("got %q after %d executions, want only DeadlineExceeded after one", err, s.orders.Load())
		}
	})
}

// A client wants a certificate for the published host or for the name in WithAuthority. Its error
// recommends WithAuthority only if the certificate's name is the problem.
func TestCertificateNameAndHint(t *testing.T) {
	const host, service = "n0", "orders.example"
	for name, c := range map[string]struct {
		certificate, serverName, authority string
		unknownCA, works, hints            bool
	}{
		"published host":          {certificate: host, works: true},
		"ServerName does no harm": {certificate: host, serverName: service, works: true},
		"ServerName is ignored":   {certificate: service, serverName: service, hints: true},
		"hint is followed":        {certificate: service, serverName: service, authority: service, works: true},
		"authority alone":         {certificate: service, authority: service, works: true},
		"authority excludes host": {certificate: host, authority: service, hints: true},
		"unknown CA":              {certificate: host, unknownCA: true},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				issued := testca.New(t).Issue(t, c.certificate)
				s.wrap = func(l net.Listener) net.Listener {
					return tls.NewListener(l, &tls.Config{Certificates: issued.Certificates, NextProtos: []string{"h2"}})
				}
				roots := issued.RootCAs
				if c.unknownCA {
					roots = x509.NewCertPool()
				}
				s.credentials = credentials.NewTLS(&tls.Config{RootCAs: roots, ServerName: c.serverName})
				s.start(0)
				err := s.callBriefly(s.dialLeader(grpc.WithAuthority(c.authority)))
				want := codes.DeadlineExceeded
				if c.works {
					want = codes.OK
				}
				if got := status.Convert(err); got.Code() != want || strings.Contains(got.Message(), "WithAuthority") != c.hints {
					t.Errorf("got %v; want %v, and a hint: %t", err, want, c.hints)
				}
			})
		})
	}
}

// A handler's error about a certificate of its own backend gets no hint.
func TestHandlersCertificateErrorGetsNoHint(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		const text = "authentication handshake failed: tls: x509: certificate is valid for db1, not db2"
		s.order = func(context.Context, int) error { return status.Error(codes.Unavailable, text) }
		s.start(0)
		if got := s.call(s.dialLeader(), "Order"); got.Code() != codes.Unavailable || got.Message() != text {
			t.Errorf("got %v, want the handler's error", got)
		}
	})
}
