package transport

import (
	"crypto/tls"
	"net"
	"syscall"
)

// clientConfig returns the TLS configuration with which to dial over conn.
//
// Only a socket of the operating system asks for session tickets. The member writes a ticket while
// the client writes its hello, so on a connection without buffers, such as net.Pipe, each would
// wait for the other to read.
func (s *Security) clientConfig(conn net.Conn) *tls.Config {
	if _, socket := conn.(syscall.Conn); socket || s.client.SessionTicketsDisabled {
		return s.client
	}
	c := s.client.Clone()
	c.SessionTicketsDisabled = true
	return c
}
