package storage

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A new node that has installed a snapshot keeps a log without gaps when delayed entries from
// before that snapshot arrive.
func TestDelayedEntriesAfterSnapshotLeaveNoLogGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := places(t)["memory"]
		s := p.open(t)
		if err := s.Joined(Joining{Epoch: 7, CellID: [16]byte{1}}); err != nil {
			t.Fatal(err)
		}
		_, inmem := raft.NewInmemTransport("h1:1")
		trans := &handTransport{inmem, make(chan raft.RPC)}
		c := raft.DefaultConfig()
		c.LocalID, c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = "n1.x", time.Hour, time.Hour, time.Hour
		c.Logger = hclog.NewNullLogger()
		r, err := raft.NewRaft(c, heldFSM{}, s.Logs(), s.Stable(), s.Snapshots(), trans)
		if err != nil {
			t.Fatal(err)
		}
		head := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n2.x"), Addr: []byte("n2.x")}
		trans.ask(t, &raft.InstallSnapshotRequest{RPCHeader: head, SnapshotVersion: 1, Term: 1, LastLogIndex: 300, LastLogTerm: 1,
			Configuration: raft.EncodeConfiguration(raft.Configuration{Servers: testFounding().Servers}), ConfigurationIndex: 1, Size: 4}, []byte("sent"))
		trans.ask(t, &raft.AppendEntriesRequest{RPCHeader: head, Term: 1, Entries: entries(1, 3, 1)}, nil)
		trans.ask(t, &raft.AppendEntriesRequest{RPCHeader: head, Term: 1, PrevLogEntry: 300, PrevLogTerm: 1, Entries: entries(301, 303, 1)}, nil)
		wantLog(t, s, 301, 303, constant(1))
		_ = r.Shutdown().Error()
		time.Sleep(time.Minute) // let Raft's remaining timers fire
		wantLog(t, p.reopen(t, s), 301, 303, constant(1))
	})
}
