package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
)

// nodeEnv tells a process that it is a machine with a node.
const nodeEnv = "EXAMPLE_NODE"

// request is a line to a machine, reply is its answer.
type request struct {
	Op        string
	ID        string
	Dir       string   `json:",omitempty"` // of open
	Join      []string `json:",omitempty"` // of open
	File      string   `json:",omitempty"` // of backup
	Sequencer string   `json:",omitempty"` // of check
}

type reply struct {
	Error     string   `json:",omitempty"`
	Addr      string   `json:",omitempty"` // of address
	Voters    []string `json:",omitempty"` // of voters: "id=address", sorted
	Count     int      `json:",omitempty"` // of count
	Sequencer string   `json:",omitempty"` // of lock
	Stale     bool     `json:",omitempty"` // of check
}

// machine is a process with a node and a client that locks through it.
type machine struct {
	port net.Listener
	node *chubby.Node
	held *chubby.Lock
}

// runNode does what the lines on in ask for until they end, which they also do when the operator dies.
func runNode(in io.Reader, out io.Writer) error {
	signal.Ignore(os.Interrupt, syscall.SIGPIPE) // the end of the lines is the sign to go
	port, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer port.Close() // the node has done it, if there was one
	ctx, cancel := context.WithCancel(context.Background())
	requests := make(chan request)
	go func() {
		defer close(requests)
		defer time.AfterFunc(stopTime, func() { os.Exit(1) }) // whatever hangs, nobody outlives the operator by more
		defer cancel()
		lines := json.NewDecoder(in)
		for {
			var q request
			if lines.Decode(&q) != nil {
				return
			}
			requests <- q
		}
	}()
	m, answers := &machine{port: port}, json.NewEncoder(out)
	for q := range requests {
		r, err := m.serve(ctx, q)
		if err != nil {
			r.Error = err.Error()
		}
		_ = answers.Encode(r) // an operator who is gone wants no reply
	}
	if m.node == nil {
		return nil
	}
	return m.node.Close()
}

func (m *machine) serve(ctx context.Context, q request) (r reply, err error) {
	switch q.Op {
	case "address":
		r.Addr = m.port.Addr().String()
	case "open":
		m.node, err = chubby.Open(chubby.Options{
			ID: q.ID, Dir: q.Dir, Listen: m.port.Addr().String(), Join: q.Join, Network: heldPort{m.port},
			HeartbeatTimeout: 300 * time.Millisecond, // machines that show examples are often busy
			Logger:           slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
		})
	case "ready":
		err = m.node.WaitReady(ctx)
	case "set":
		_, err = m.node.Set(ctx, "/writes/"+q.ID, []byte(q.ID))
	case "count":
		var list []chubby.Entry
		list, err = m.node.List(ctx, "/writes")
		r.Count = len(list)
	case "voters":
		var list []chubby.Member
		list, err = m.node.Members(ctx)
		for _, member := range list {
			if member.Voter {
				r.Voters = append(r.Voters, member.ID+"="+member.Addr)
			}
		}
		slices.Sort(r.Voters)
	case "remove":
		err = m.node.RemoveMember(ctx, q.ID)
	case "backup":
		err = m.backup(ctx, q.File)
	case "lock":
		r.Sequencer, err = m.lock(ctx)
	case "unlock":
		if m.held == nil {
			return r, nil // it was another process of this node that held it
		}
		if err = m.held.Unlock(ctx); errors.Is(err, chubby.ErrNotHeld) || errors.Is(err, chubby.ErrSessionExpired) {
			err = nil // lost before, with its session
		}
	case "check":
		var s chubby.Sequencer
		if err = s.UnmarshalText([]byte(q.Sequencer)); err == nil {
			err = m.node.CheckSequencer(ctx, s)
		}
		if r.Stale = errors.Is(err, chubby.ErrStaleSequencer); r.Stale {
			err = nil
		}
	default:
		err = fmt.Errorf("unknown request %q", q.Op)
	}
	return r, err
}

// lock takes the lock in a session of its own, with a short lease: it is free soon after its holder was killed.
func (m *machine) lock(ctx context.Context) (string, error) {
	s, err := m.node.NewSession(ctx, chubby.SessionOptions{Lease: 2 * time.Second})
	if err != nil {
		return "", err
	}
	if m.held, err = s.Lock(ctx, "/lock"); err != nil {
		return "", err
	}
	return m.held.Sequencer().String(), nil
}

// backup writes a backup, which is whole when it has its name.
func (m *machine) backup(ctx context.Context, name string) error {
	f, err := os.OpenFile(name+".part", os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(m.node.Backup(ctx, f), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(name+".part", name)
}

// heldPort is TCP with a port that is open already. A program has its port in its configuration and needs nothing of the
// kind; this one takes whatever is free, must tell it before the node is opened, and lets nobody else have it meanwhile.
type heldPort struct{ port net.Listener }

func (h heldPort) Listen(context.Context, string) (net.Listener, error) { return h.port, nil }

func (h heldPort) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}
