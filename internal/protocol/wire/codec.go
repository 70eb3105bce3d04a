package wire

import (
	"errors"

	"github.com/hashicorp/raft"

	"github.com/chubbygo/chubby/internal/base/codec"
)

// ErrMessage means that a payload is not the message that its frame promises.
var ErrMessage = errors.New("bad message")

// Message lists the types that have a case in layouts.go.
type Message interface {
	bool | uint64 | Hello | Welcome | Fault | raftMessages | memberCalls | clientCalls
}

type raftMessages interface {
	raft.AppendEntriesRequest | raft.AppendEntriesResponse | []*raft.Log |
		raft.RequestVoteRequest | raft.RequestVoteResponse | raft.RequestPreVoteRequest | raft.RequestPreVoteResponse |
		raft.InstallSnapshotRequest | raft.InstallSnapshotResponse | raft.TimeoutNowRequest | raft.TimeoutNowResponse
}

type memberCalls interface {
	KeepAlive | ReadLease | FarewellMessage | Recent | SetBack | WitnessReport | Crash | Tally | SavedCall | SavedAnswer |
		MemberCall | MemberAnswer | shortMemberCall | shortMemberAnswer | CachedCall | LocalAnswer
}

type clientCalls interface {
	Contact | Attached | Patience | Opening | Opened | Owner | Executed | WatchCall | Watched |
		Query | Answer | Peek | Peeked | ListCall | MoreCall | Listed | TreeCall | TreePart | CacheCall | CacheAnswer |
		LocksCall | LocksAnswer | DelaysAnswer | SessionPage | BackupCall | BackupPart
}

// Encode appends the encoding of m to b. It only reads m.
func Encode[T Message](b []byte, m *T) []byte {
	c := codec.Encoder(b, codec.Fixed)
	layout(&c, m)
	return c.Encoded()
}

// Decode is the inverse of Encode. The byte slices in the message alias b, so b must not change afterwards.
// An error wraps ErrMessage, and comes with a zero message.
func Decode[T Message](b []byte) (T, error) {
	var m T
	c := codec.Decoder(b, codec.Fixed, ErrMessage)
	layout(&c, &m)
	if err := c.End(); err != nil {
		var zero T
		return zero, err
	}
	return m, nil
}
