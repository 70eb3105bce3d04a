package chubbygrpc

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/frontend/serving"
)

// handlerContext is the context of a handler. It records whether the handler can have learned that
// its term is over. Most handlers take that to mean that the client has left, and return nil, so the
// result alone does not tell a complete stream from one that was cut off.
type handlerContext struct {
	context.Context
	term    *serving.Term
	warned  atomic.Bool // the handler has seen the end of the term, or has the means to wait for it
	refused atomic.Bool // its stream has refused a message because the term is over
	noRetry sync.Once   // sets the trailer of forbidRetry
}

func (c *handlerContext) Done() <-chan struct{} {
	c.warned.Store(true)
	return c.Context.Done()
}

func (c *handlerContext) Err() error {
	err := c.Context.Err()
	if err != nil {
		c.warned.Store(true)
	}
	return err
}

func (c *handlerContext) Value(key any) any {
	value := c.Context.Value(key)
	if _, ok := value.(*chubby.Leadership); ok { // it has a context of its own
		c.warned.Store(true)
	}
	return value
}

// isCutOff reports whether the end of the term may have made the handler return err. Only the
// handler's goroutine may call it. A status that the handler has chosen is never taken for that.
func (c *handlerContext) isCutOff(err error) bool {
	code := status.Code(err)
	switch {
	case code == codes.Canceled, code == codes.Unknown && errors.Is(err, context.Canceled):
		// The handler may use the context of Lead, which ends when the drain begins.
		return c.term.Err() != nil || c.term.Closing.Err() != nil
	case code == codes.OK, code == codes.Unknown:
		return c.refused.Load() || c.term.Err() != nil && c.warned.Load() && !c.term.CallerResigned()
	}
	return false
}

// forbidRetry keeps the client's retry policy from repeating a call that has begun.
func (c *handlerContext) forbidRetry() {
	c.noRetry.Do(func() { _ = grpc.SetTrailer(c.Context, metadata.Pairs("grpc-retry-pushback-ms", "-1")) })
}

// reportCutOff returns the status of a call that was cut off, and whose handler has returned err.
func (c *handlerContext) reportCutOff(err error) error {
	c.forbidRetry()
	if err == nil {
		err = c.term.Err()
	}
	return status.Errorf(codes.Unavailable, "this server no longer leads; the call may have been executed in part: %v", err)
}
