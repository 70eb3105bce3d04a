// Package connlimit bounds what connections cost a node before they have authenticated.
//
// An accepted connection is in [Pending] until it sends its first byte, and then in a
// [HandshakeQueue] until its handshake is over. Both count by host ([HostOf]), so that a host with
// many connections delays mostly itself. Both are safe for concurrent use, and start no goroutines.
// docs/internals/limits.md lists the limits.
package connlimit
