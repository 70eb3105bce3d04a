package mtls

import (
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"net"
	"syscall"
)

// enableResumption lets a remote client resume its TLS session with a member, also after the member
// was restarted. That saves the member all signatures, which counts when thousands of clients
// reconnect at once.
//
// A ticket proves what the certificate proved: its holder has the secret. Each connection still has
// a key exchange of its own. The key of the tickets depends on the node's ID, because a client that
// resumes keeps the certificate that it was shown first: another node at the same address must show
// its own (TestResumedSession). Cells with certificates have no such key, and resume nothing.
func (s *Security) enableResumption(secret []byte, id string) error {
	if id == "" {
		s.client.SessionTicketsDisabled, s.client.ClientSessionCache = false, tls.NewLRUClientSessionCache(0)
		return nil
	}
	key, err := hkdf.Key(sha256.New, secret, nil, "chubby session tickets 1 "+id, 32)
	if err != nil {
		return fmt.Errorf("deriving the key of session tickets: %w", err)
	}
	s.server.SessionTicketsDisabled = false
	s.server.SetSessionTicketKeys([][32]byte{[32]byte(key)})
	return nil
}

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
