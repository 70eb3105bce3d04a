package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
)

const (
	// shortLease keeps the show short where ReleaseOnCrash cannot work: then it is how long the others wait for a
	// leader that was killed. The default of 12 s is the better choice for a service.
	shortLease  = 2 * time.Second
	coverTime   = 5 * time.Second // how long a node waits for its first lifeline
	requestTime = time.Minute     // for one request; only a show that has gone wrong takes so long
)

// service is the life of a node process: an application with a chubby node in it.
type service struct {
	node    *chubby.Node
	page    string                          // address of its status page
	session func() (*chubby.Session, error) // opens the session at its first call

	out struct {
		sync.Mutex
		*json.Encoder
	}
	mu struct {
		sync.Mutex
		leads map[string]*chubby.Leadership
		locks map[string]*chubby.Lock
	}
}

// runNode opens a node as the configuration file says, and does what the lines on in ask for until they end, which
// they also do when the parent dies.
func runNode(config string, in io.Reader, out io.Writer) error {
	// The end of the lines is the sign to go, and leaves time for Close. Ctrl-C, which reaches every process at the
	// terminal, must not come before it; nor must the signal for a reply to a parent that has just died, which without
	// this ends a process that writes to a broken standard output.
	signal.Ignore(os.Interrupt, syscall.SIGPIPE)

	s := &service{}
	s.out.Encoder = json.NewEncoder(out)
	s.mu.leads, s.mu.locks = make(map[string]*chubby.Leadership), make(map[string]*chubby.Lock)
	opts, err := chubby.LoadServerConfig(config)
	if err == nil {
		opts.ReleaseOnCrash = true
		opts.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
		s.node, err = chubby.Open(opts)
	}
	if err != nil {
		s.reply(reply{Error: err.Error()})
		return err
	}
	pages, err := net.Listen("tcp", "localhost:0")
	if err != nil {
		s.reply(reply{Error: err.Error()})
		return errors.Join(err, s.node.Close())
	}
	s.page = "http://" + pages.Addr().String() + "/"
	server := &http.Server{Handler: chubbyhttp.Handler("", s.node), ReadHeaderTimeout: 10 * time.Second}

	ctx, cancel := context.WithCancel(context.Background())
	s.session = sync.OnceValues(func() (*chubby.Session, error) { return s.openSession(ctx) })
	var wg sync.WaitGroup
	wg.Go(func() { _ = server.Serve(pages) }) // until Close
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		var q request
		if err = json.Unmarshal(lines.Bytes(), &q); err != nil {
			break
		}
		wg.Go(func() { s.reply(s.serve(ctx, q)) })
	}
	cancel()
	// Closing gives the locks back, so that the others need not wait for the lease.
	err = errors.Join(err, lines.Err(), server.Close(), s.node.Close())
	wg.Wait()
	return err
}

// openSession opens a session with the default lease if a crash of this process is covered, and with a short one if not.
// A service of your own needs no such step: it uses the node's default session.
func (s *service) openSession(ctx context.Context) (*chubby.Session, error) {
	if err := s.node.WaitReady(ctx); err != nil {
		return nil, err
	}
	end := time.Now().Add(coverTime)
	for runtime.GOOS == "linux" && !s.node.CrashStatus().Covered && time.Now().Before(end) && ctx.Err() == nil {
		time.Sleep(5 * time.Millisecond)
	}
	if s.node.CrashStatus().Covered {
		return s.node.Session(ctx)
	}
	return s.node.NewSession(ctx, chubby.SessionOptions{Lease: shortLease})
}

func (s *service) reply(r reply) {
	s.out.Lock()
	defer s.out.Unlock()
	_ = s.out.Encode(r) // without a parent to read it there is nobody to tell
}

func (s *service) serve(ctx context.Context, q request) reply {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	r, err := s.do(ctx, q)
	r.ID = q.ID
	if err != nil {
		r.Error, r.Conflict = err.Error(), errors.Is(err, chubby.ErrConflict)
	}
	return r
}

// do carries out one request: this is how each use of chubby looks in a program.
func (s *service) do(ctx context.Context, q request) (r reply, err error) {
	session, err := s.session()
	if err != nil {
		return r, err
	}
	switch q.Do {
	case doReady:
		err = s.node.WaitReady(ctx)
		status := s.node.Status()
		r.Status, r.Page = &status, s.page

	case doCampaign:
		var l *chubby.Leadership
		if l, err = session.Campaign(ctx, q.Path, []byte(q.Value)); err == nil {
			r.Sequencer = l.Sequencer()
			s.mu.Lock()
			s.mu.leads[q.Path] = l
			s.mu.Unlock()
		}
	case doPublish:
		s.mu.Lock()
		l := s.mu.leads[q.Path]
		s.mu.Unlock()
		if l == nil {
			return r, fmt.Errorf("publish %s: this service is not the elected leader", q.Path)
		}
		err = l.Publish(ctx, []byte(q.Value))
	case doLeader:
		var info chubby.LeaderInfo
		info, err = s.node.Leader(ctx, q.Path)
		r.Value = string(info.Value)

	case doLock:
		var l *chubby.Lock
		if l, err = session.Lock(ctx, q.Path); err == nil {
			r.Sequencer = l.Sequencer()
			s.mu.Lock()
			s.mu.locks[q.Path] = l
			s.mu.Unlock()
		}
	case doUnlock:
		s.mu.Lock()
		l := s.mu.locks[q.Path]
		delete(s.mu.locks, q.Path)
		s.mu.Unlock()
		if l == nil {
			return r, fmt.Errorf("unlock %s: this service does not hold the lock", q.Path)
		}
		err = l.Unlock(ctx)

	case doRegister:
		_, err = session.Create(ctx, q.Path, []byte(q.Value), chubby.CreateOptions{Ephemeral: true})
	case doList:
		var list []chubby.Entry
		list, err = s.node.List(ctx, q.Path)
		for _, e := range list {
			r.Names = append(r.Names, e.Path)
		}

	case doSet:
		_, err = s.node.Set(ctx, q.Path, []byte(q.Value))
	case doGet, doFastGet:
		get := s.node.Get
		if q.Do == doFastGet {
			get = s.node.FastGet
		}
		var e chubby.Entry
		e, err = get(ctx, q.Path)
		r.Value, r.Age = string(e.Data), e.Age
	case doCAS:
		var old []byte
		if q.Old != nil {
			old = []byte(*q.Old)
		}
		_, err = s.node.CompareAndSwap(ctx, q.Path, old, []byte(q.Value))

	default:
		err = fmt.Errorf("unknown request %q", q.Do)
	}
	return r, err
}
