package chubbygrpc_test

import (
	"bytes"
	"io"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
)

// multiplexer passes a connection on only after the client's SETTINGS frame, which cmux waits for too.
type multiplexer struct{ net.Listener }

func (m multiplexer) Accept() (net.Conn, error) {
	const magicBytes, frameHeaderBytes, typeOffset, settings = 24, 9, 3, 4
	for {
		conn, err := m.Listener.Accept()
		if err != nil {
			return nil, err
		}
		preface := make([]byte, magicBytes+frameHeaderBytes)
		if _, err := io.ReadFull(conn, preface); err == nil && preface[magicBytes+typeOffset] == settings {
			return replayedConn{conn, io.MultiReader(bytes.NewReader(preface), conn)}, nil
		}
		_, _ = io.Copy(io.Discard, conn)
		conn.Close()
	}
}

type replayedConn struct {
	net.Conn
	input io.Reader
}

func (c replayedConn) Read(p []byte) (int, error) { return c.input.Read(p) }

// A former leader behind a multiplexer does not look frozen, so its slow call finishes.
func TestFormerLeaderBehindMultiplexerLosesNoCall(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.wrap = func(l net.Listener) net.Listener { return multiplexer{l} }
		s.linger = 10 * time.Second
		s.after(time.Second, s.start(0).resign)
		if got := s.call(s.dialLeader(), "Anywhere"); got.Code() != codes.OK {
			t.Errorf("the call ends with %v", got)
		}
	})
}

// nilAddrConn reports a nil pointer as its remote address, whose String method panics.
type nilAddrConn struct{ net.Conn }

func (nilAddrConn) RemoteAddr() net.Addr { return (*struct{ net.Addr })(nil) }

// A slow call to a former leader finishes although the program's dialer gives connections without an address.
func TestProbeAcceptsConnectionWithoutAddress(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.wrapDialled = func(conn net.Conn) net.Conn { return nilAddrConn{conn} }
		s.linger = 10 * time.Second
		s.after(time.Second, s.start(0).resign)
		if got := s.call(s.dialLeader(), "Anywhere"); got.Code() != codes.OK {
			t.Errorf("the call ends with %v", got)
		}
	})
}
