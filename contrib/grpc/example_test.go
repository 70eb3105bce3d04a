package chubbygrpc_test

import (
	"context"
	"fmt"
	"log"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/chubbygo/chubby"
	chubbygrpc "github.com/chubbygo/chubby/contrib/grpc"
)

func ExampleToLeader() {
	// This is a single-node cell. In production, each process has its own node, or a remote client
	// from chubby.Dial.
	node, err := chubby.Open(chubby.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	// Each server installs the interceptors and campaigns with its own address.
	var leader chubbygrpc.Leader
	server := grpc.NewServer(grpc.ChainUnaryInterceptor(leader.Unary), grpc.ChainStreamInterceptor(leader.Stream))
	healthpb.RegisterHealthServer(server, health.NewServer())
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	go server.Serve(listener)
	ctx, stop := context.WithCancel(context.Background()) // a real service uses signal.NotifyContext
	ended := make(chan error)
	go func() {
		ended <- node.RunLeader(ctx, "/orders/leader", []byte(listener.Addr().String()), leader.Lead)
	}()

	// Each client dials the election's path to reach the current leader.
	options := append(chubbygrpc.ToLeader(node.Client), grpc.WithTransportCredentials(insecure.NewCredentials()))
	conn, err := grpc.NewClient("chubby-leader:///orders/leader", options...)
	if err != nil {
		log.Fatal(err)
	}
	defer conn.Close()
	soon, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	answer, err := healthpb.NewHealthClient(conn).Check(soon, &healthpb.HealthCheckRequest{})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("the leader is", answer.Status)

	// At shutdown, the server finishes its running calls and lets another server lead.
	stop()
	<-ended
	server.GracefulStop()
	// Output: the leader is SERVING
}
