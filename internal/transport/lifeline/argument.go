package lifeline

// This file argues that a member has a Proof only if the holder's process has exited. Without a
// proof the lease decides, so losing a lifeline, a name or a proof only costs time.
//
// # Assumptions
//
//   - A process that has ended stays ended: nobody restores a checkpoint of it, or runs a copy of
//     its machine.
//   - No code calls shutdown(2) on a descriptor that it does not own.
//   - Machines on the path may close connections and forge any segment, but do not sign with the
//     key. With TLS or a secret they cannot learn the key, which is sent only through TLS.
//
// # Only the holder's kernel can end the stream
//
// Both ends give their kernel a random key (TCP_MD5SIG, RFC 2385). From then on the member's kernel
// drops every segment without the signature, FIN and RST included. The signature covers addresses,
// ports, sequence numbers and data. So the messages after the key need no TLS against forgery.
//
//  1. The key is in force. Each end first deletes a key that is not there, which a kernel that
//     signs rejects with ENOENT; gVisor accepts the option and ignores it. The socket is plain TCP.
//     The key is set for every address, because getpeername may differ from the address on the
//     wire, and a key that matches nothing checks nothing.
//  2. The other end of the connection is the holder's socket. The member sends its nonce after it
//     has set the key, so the echo has passed the kernel's check. A proxy has no key, and NAT
//     changes what is signed: so no echo arrives through a proxy or NAT.
//  3. Nothing unsigned is left. A FIN that came before the key may wait out of order, and would be
//     accepted later. So the member requires an empty, open socket when it has set the key. It
//     checks again after the echo, because another processor may have been handling a segment
//     during the first check. TLS may have read past the key, but it cannot swallow the goodbye of
//     an armed lifeline: the member stops using TLS before it sends the nonce.
//  4. The end of the stream is a FIN. A read also returns 0 after a reset or a time-out whose error
//     another call has taken. Only a FIN leaves the socket in CLOSE_WAIT.
//
// # The holder's kernel sends that FIN only when the process has exited
//
// Without shutdown(2), the kernel sends a FIN when the last reference to the socket is gone. Before
// it sends the echo, the holder maps the socket into its memory. The mapping is a reference that no
// close(2) removes, such as that of a stale os.File's finalizer. The mapping ends in two ways:
//
//   - The address space ends, by the end of the process or by exec. No thread of the program runs
//     after that.
//   - Socket.Reset removes it. Before that the holder has written a goodbye, or else has removed
//     the key, and has set SO_LINGER to 0, so that the kernel sends a reset and no FIN. Each of the
//     three prevents a proof. All of them need the descriptor. So Reset leaves the mapping in place
//     if the descriptor is not the socket's any more.
//
// Nothing else closes the holder's socket: the transport does not own it, and it goes through no
// relay and no Network of the user's.
//
// # The sessions are those of the process
//
// The holder names a session after the cell has opened it for this process, and only to a member of
// the same epoch. The cell never uses an ID twice, so a name that is stale names nothing. A session
// cannot move to another process. A client could name a session that it does not own, even before
// the session exists, so the Raft leader ends only sessions of the principal that the connection
// has proved.
//
// A proof stays true. So it may come late or twice, and the Raft leader needs no confirm round
// after it. The Raft leader need not wait for KeepAlives either: their responses go to a process
// that has exited.
