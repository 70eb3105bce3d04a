package chubbygrpc_test

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// retryQuickly is a retry policy whose backoff ends before the client gives up on a former leader.
var retryQuickly = grpc.WithDefaultServiceConfig(`{"methodConfig": [{"name": [{}], "retryPolicy": {"maxAttempts": 4,
	"initialBackoff": "0.2s", "maxBackoff": "0.2s", "backoffMultiplier": 1, "retryableStatusCodes": ["UNAVAILABLE"]}}]}`)

// upload sends a message each second until one fails, and returns the stream's status. Its client
// has a retry policy.
func (s *shop) upload(messages int) *status.Status {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	stream, err := s.dialLeader(retryQuickly).NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, "/shop/Upload")
	for i := 0; i < messages && err == nil; i++ {
		err = stream.SendMsg(new(message))
		time.Sleep(time.Second)
	}
	if err == nil || err == io.EOF {
		_ = stream.CloseSend()
		err = stream.RecvMsg(new(message))
	}
	return status.Convert(err)
}

// receiveAll returns a handler that takes the time work for each message, and responds after the last.
func receiveAll(work time.Duration) func(grpc.ServerStream) error {
	return func(stream grpc.ServerStream) error {
		for {
			if err := stream.RecvMsg(new(message)); err == io.EOF {
				return stream.SendMsg(new(message))
			} else if err != nil {
				return err
			}
			time.Sleep(work)
		}
	}
}

// An upload that a change of the leader cuts off ends with Unavailable, and a retry policy does not repeat it.
func TestCutOffUploadIsNotRepeated(t *testing.T) {
	const cut = codes.Unavailable
	resign := func(_ *shop, server *shopServer) { server.resign() }
	crash := func(_ *shop, server *shopServer) {
		server.Stop()
		server.resign()
	}
	giveUp := func(grpc.ServerStream) error {
		time.Sleep(3 * time.Second)
		return status.Error(codes.Unavailable, "shutting down")
	}
	respondEarly := func(stream grpc.ServerStream) error {
		time.Sleep(2500 * time.Millisecond)
		return stream.SendMsg(new(message))
	}
	for name, c := range map[string]struct {
		messages int
		handle   func(grpc.ServerStream) error
		replace  func(*shop, *shopServer)
		want     codes.Code
	}{
		"handler waits":         {20, receiveAll(0), resign, cut},
		"handler works":         {20, receiveAll(4 * time.Second), resign, cut},
		"only the end is left":  {7, receiveAll(0), resign, cut},
		"all messages are sent": {3, receiveAll(4 * time.Second), resign, cut},
		"handler gives up":      {2, giveUp, resign, cut},
		"session ends":          {20, receiveAll(0), func(s *shop, _ *shopServer) { s.endLeaderSession() }, cut},
		"server stops":          {20, receiveAll(0), crash, cut},
		"complete in the drain": {4, receiveAll(0), resign, codes.OK},
		"handler needs no more": {20, respondEarly, resign, codes.OK},
	} {
		t.Run(name, func(t *testing.T) {
			inShop(t, func(t *testing.T, s *shop) {
				var runs atomic.Int32
				s.feed = func(stream grpc.ServerStream) error {
					runs.Add(1)
					return c.handle(stream)
				}
				former := s.start(0)
				s.start(1)
				s.after(1500*time.Millisecond, func() { c.replace(s, former) })
				if got := s.upload(c.messages); got.Code() != c.want || runs.Load() != 1 {
					t.Errorf("the upload ends with %v after %d executions, want %v after one", got, runs.Load(), c.want)
				}
			})
		})
	}
}

// An upload whose retry finds no leader after a crash ends with Unavailable, and not with Canceled.
func TestUploadWithoutNextLeaderIsUnavailable(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = receiveAll(0)
		former := s.start(0)
		s.after(1500*time.Millisecond, former.Stop)
		s.after(4*time.Second, former.resign)
		if got := s.upload(20); got.Code() != codes.Unavailable {
			t.Errorf("the upload ends with %v, want Unavailable", got)
		}
	})
}

// A stream that lacks a message ends with Unavailable, even if the former leader keeps serving it.
func TestIncompleteStreamEndsWhileServerSends(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = func(stream grpc.ServerStream) error {
			received := make(chan error)
			go func() { received <- stream.RecvMsg(new(message)) }()
			for {
				select {
				case err := <-received:
					if err == io.EOF {
						t.Error("the server sees a complete stream")
					}
					return nil
				case <-time.After(300 * time.Millisecond):
					_ = stream.SendMsg(new(message))
				}
			}
		}
		former := s.start(0)
		former.leader.Needs = func(string) bool { return false }
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		stream, err := s.dialLeader().NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/shop/Upload")
		if err != nil {
			t.Fatal(err)
		}
		former.resign()
		time.Sleep(time.Second) // the client learns of it
		_ = stream.SendMsg(new(message))
		for err = stream.CloseSend(); err == nil; {
			err = stream.RecvMsg(new(message))
		}
		if status.Code(err) != codes.Unavailable {
			t.Errorf("the stream ends with %v, want Unavailable", err)
		}
	})
}

// A retry policy takes a server stream to the next leader if a handover refuses its first message.
func TestServerStreamIsRetriedBeforeFirstMessage(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		due := time.Now().Add(10 * time.Second)
		s.feed = func(stream grpc.ServerStream) error {
			time.Sleep(time.Until(due))
			return stream.SendMsg(new(message))
		}
		s.after(2*time.Second, s.start(0).resign)
		s.start(1)
		if got := s.read(s.dialLeader(retryQuickly), "Feed"); got.Code() != codes.OK {
			t.Errorf("the stream ends with %v", got)
		}
	})
}

// A server stream whose leader is replaced just before its request ends with Unavailable, and not
// with io.EOF, which callers take for a normal end.
func TestServerStreamWithoutRequestIsUnavailable(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		s.feed = receiveAll(0)
		former := s.start(0)
		former.leader.Needs = func(string) bool { return false }
		stream, err := s.dialLeader().NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, "/shop/Feed")
		if err != nil {
			t.Fatal(err)
		}
		former.resign()
		time.Sleep(time.Second) // the client learns of it
		// Generated code makes these calls, and returns the first error.
		if err = stream.SendMsg(new(message)); err == nil {
			err = stream.CloseSend()
		}
		if err == nil {
			err = stream.RecvMsg(new(message))
		}
		if status.Code(err) != codes.Unavailable {
			t.Errorf("the stream ends with %v, want Unavailable", err)
		}
	})
}
