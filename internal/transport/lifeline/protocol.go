package lifeline

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"time"
)

// After the hello, both ends arm the lifeline:
//
//	holder                       member
//	key, flags            ───▶
//	sets the key                 sets the key; the socket must be idle
//	                      ◀───   nonce
//	pins the socket
//	nonce                 ───▶   the socket must be idle
//	                      ◀───   armedByte
//
// From then on only the holder sends: a socket that is closed with unread data sends a reset, and no
// FIN. Each message is an operation and a session's ID.

const (
	keyBytes     = 32
	nonceBytes   = 16
	messageBytes = 1 + 8
	armedByte    = 1

	// flagDiskless says that the holder is a member that cannot come back. Other flags are ignored.
	flagDiskless = 1 << 0

	// armTimeout allows for a few retransmissions: a segment that comes before its key is dropped.
	armTimeout = 3 * time.Second

	// SessionsMax is how many sessions one lifeline names at a time.
	SessionsMax = 16384
)

// operation is the first byte of a message. Operations cross the wire: do not renumber.
type operation uint8

const (
	opName    operation = iota + 1 // the session is one of this process
	opForget                       // the session has ended
	opGoodbye                      // the lifeline ends, and the process does not; no session
)

var errNotIdle = errors.New("something came that may be unsigned")

func appendMessage(b []byte, op operation, session uint64) []byte {
	return binary.LittleEndian.AppendUint64(append(b, byte(op)), session)
}

// armAsHolder is the holder's part of arming. Whatever it returns, the member may count the lifeline
// as armed, so only hangUp may end it.
func armAsHolder(c Conn, diskless bool) error {
	if err := c.Stream.SetDeadline(time.Now().Add(armTimeout)); err != nil {
		return err
	}
	var offer [keyBytes + 1]byte
	rand.Read(offer[:keyBytes])
	if diskless {
		offer[keyBytes] = flagDiskless
	}
	if _, err := c.Stream.Write(offer[:]); err != nil {
		return err
	}
	if err := c.Socket.Sign(offer[:keyBytes]); err != nil {
		return err
	}
	var nonce [nonceBytes]byte
	if err := readSigned(c, nonce[:]); err != nil {
		return err
	}
	if err := c.Socket.Pin(); err != nil {
		return err
	}
	if _, err := c.Stream.Write(nonce[:]); err != nil {
		return err
	}
	if err := readSigned(c, make([]byte, 1)); err != nil {
		return err
	}
	return c.Stream.SetDeadline(time.Time{})
}

// armAsMember is the member's part of arming. It returns the holder's flags.
func armAsMember(c Conn) (flags byte, err error) {
	if err := c.Stream.SetDeadline(time.Now().Add(armTimeout)); err != nil {
		return 0, err
	}
	var offer [keyBytes + 1]byte
	if _, err := io.ReadFull(c.Stream, offer[:]); err != nil {
		return 0, err
	}
	if err := c.Socket.Sign(offer[:keyBytes]); err != nil {
		return 0, err
	}
	if !c.Socket.Idle() {
		return 0, errNotIdle
	}
	var nonce, echo [nonceBytes]byte
	rand.Read(nonce[:])
	if _, err := c.Stream.Write(nonce[:]); err != nil {
		return 0, err
	}
	if err := readSigned(c, echo[:]); err != nil {
		return 0, err
	}
	if echo != nonce || !c.Socket.Idle() {
		return 0, errNotIdle
	}
	if _, err := c.Stream.Write([]byte{armedByte}); err != nil {
		return 0, err
	}
	return offer[keyBytes], c.Stream.SetDeadline(time.Time{})
}

// readSigned fills b after the key was set. A time-out is ErrUnsigned: the connection has worked
// until then.
func readSigned(c Conn, b []byte) error {
	_, err := io.ReadFull(c.Stream, b)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return ErrUnsigned
	}
	return err
}
