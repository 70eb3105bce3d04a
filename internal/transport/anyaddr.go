package transport

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/chubbygo/chubby/internal/protocol/wire"
)

// otherAddrsDelay is how long callAnyAddr waits for a node that has accepted the connection.
const otherAddrsDelay = 500 * time.Millisecond

// refusalWait is how long callAnyAddr waits for the other addresses after a refusal, in addition to
// the time that the refusal took, which allows for distant nodes. The wait has a bound so that a caller
// with the wrong secret learns of it soon, also beside a frozen node.
const refusalWait = time.Second

// callAnyAddr is CallAddr for a request that changes nothing, and that any node behind a DNS name
// may respond to. A dial skips dead addresses, but the kernel accepts connections for a frozen
// process. So if the response is late, or the node refuses, callAnyAddr also asks the name's other
// addresses, all at once because several may be frozen. It returns the first response, or else the
// error of the first call.
func (t *Transport) callAnyAddr(
	ctx context.Context, addr string, k wire.Kind, payload []byte,
) (PeerInfo, []byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	var other struct {
		sync.Once
		responded bool
		peer      PeerInfo
		response  []byte
	}
	failed := make(chan struct{})
	callOthers := func(connected net.Addr) {
		select {
		case <-time.After(otherAddrsDelay):
		case <-failed:
		case <-ctx.Done():
			return
		}
		for _, addr := range t.resolver.OtherAddrs(ctx, addr, connected) {
			wg.Go(func() {
				if peer, response, err := t.callAddrWith(ctx, t.dial, addr, k, payload); err == nil {
					other.Do(func() { other.responded, other.peer, other.response = true, peer, response })
					cancel()
				}
			})
		}
	}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := t.dial(ctx, addr)
		if err == nil {
			connected := conn.RemoteAddr()
			wg.Go(func() { callOthers(connected) })
		}
		return conn, err
	}
	began := time.Now()
	peer, response, err := t.callAddrWith(ctx, dial, addr, k, payload)
	if errors.Is(err, ErrNotSent) && !errors.Is(err, ErrNoHandler) { // The caller retries at a node that starts.
		close(failed)
		giveUp := time.AfterFunc(refusalWait+time.Since(began), cancel)
		defer giveUp.Stop()
		wg.Wait()
	}
	cancel()
	wg.Wait()
	if other.responded {
		return other.peer, other.response, nil
	}
	return peer, response, err
}
