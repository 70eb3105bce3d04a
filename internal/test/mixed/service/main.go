// Command service is the application in the tests of package mixed. It takes its settings from the
// CHUBBY_ variables. It is a node if CHUBBY_LISTEN is set, and otherwise a remote client.
//
//	service NAME LEDGER        responds to the requests on its standard input
//	service NAME LEDGER once   records one term, as the program of "chubby lock"
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/contrib/witness"
	"github.com/chubbygo/chubby/fence"
	"github.com/chubbygo/chubby/internal/node/member"
	"github.com/chubbygo/chubby/internal/test/inspect"
	"github.com/chubbygo/chubby/internal/test/mixed"
)

// callTimeout limits one call. The test repeats a request that fails.
const callTimeout = 30 * time.Second

func main() {
	if err := run(os.Args[1], os.Args[2], len(os.Args) > 3); err != nil {
		log.Fatal(err)
	}
}

func run(name, ledgerFile string, once bool) error {
	ledger, err := os.OpenFile(ledgerFile, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer ledger.Close()
	s := &service{load: load{name: name, ledger: ledger, stepDown: make(chan struct{})}, filled: make(map[string]bool)}
	if once {
		token, err := fence.Parse(os.Getenv("CHUBBY_SEQUENCER"))
		if err == nil {
			s.holdLock(context.Background(), token)
		}
		return err
	}
	if err := s.connect(); err != nil {
		return err
	}
	for requests := bufio.NewScanner(os.Stdin); requests.Scan(); {
		var response mixed.Response
		if err := s.serve(mixed.Request(requests.Text()), &response); err != nil {
			response.Err = err.Error()
		}
		if err := json.NewEncoder(os.Stdout).Encode(response); err != nil {
			return err
		}
	}
	// The test may be gone, and then nobody would kill a process that hangs here.
	time.AfterFunc(2*time.Minute, func() { log.Fatal("the shutdown hangs") })
	s.stop()
	if s.node != nil {
		return s.node.Close()
	}
	return s.client.Close()
}

// service is a load on a node or on a remote client.
type service struct {
	load
	node   *chubby.Node    // nil in a remote client
	filled map[string]bool // the large keys that this process has written
}

func (s *service) connect() (err error) {
	var mirror chubby.Mirror
	if url := os.Getenv("CHUBBY_MIRROR"); url != "" {
		if mirror, err = witness.OpenMirror(url); err != nil {
			return err
		}
	}
	if os.Getenv("CHUBBY_LISTEN") == "" {
		o, err := chubby.LoadDialEnv()
		if err != nil {
			return err
		}
		o.Mirror = mirror
		ctx, cancel := context.WithTimeout(context.Background(), 4*callTimeout)
		defer cancel()
		s.client, err = chubby.Dial(ctx, o)
		return err
	}
	o, err := chubby.LoadEnv()
	if err != nil {
		return err
	}
	o.Mirror = mirror
	if s.node, err = chubby.Open(o); err != nil {
		return err
	}
	s.client = s.node.Client
	go func() {
		<-s.node.Done()
		if err := s.node.Err(); err != nil && !errors.Is(err, chubby.ErrClosed) {
			log.Fatal("the node has stopped: ", err)
		}
	}()
	return nil
}

func (s *service) serve(request mixed.Request, response *mixed.Response) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	switch request {
	case mixed.Work:
		s.start()
	case mixed.Rest:
		s.stop()
	case mixed.StepDown:
		select {
		case s.stepDown <- struct{}{}:
		default:
		}
	case mixed.Read:
		tree, err := s.client.GetTree(ctx, mixed.KeysPath)
		response.Keys = make(map[string]mixed.Key)
		for e := range tree.All() {
			response.Keys[e.Path] = mixed.Key{Value: string(e.Data), TTL: e.Stat.TTL}
		}
		return err
	case mixed.Fill:
		return writeLargeKeys(ctx, s.client, s.filled)
	case mixed.Compare:
		return compareLargeKeys(ctx, s.client)
	case mixed.Status:
		response.Status = s.node.Status()
		// No public call returns the level of the cell.
		if root := inspect.Part[*member.Node](s.node).Root(); root != nil {
			response.CellLevel = root.Level()
		}
	case mixed.Snapshot:
		return s.node.Snapshot(ctx)
	default:
		return fmt.Errorf("there is no request %q", request)
	}
	return nil
}
