// Package stepdowns calls Leadership.StepDown at each moment of a term, and checks what the method
// promises. Its own tests cover RunLeader, an Elector, Campaign and chubbyhttp, and contrib/grpc has
// a test for gRPC.
//
// In a play, two replicas add numbered rows to a fenced ledger. One write of the first leader is lost
// in the network and arrives later, so that leader steps down. The seed chooses the disturbance, the
// moment of the call, the delays, and whether the leader uses a node or a remote client.
//
//	go test                                       each case once
//	go test -run StepDown                         each case on both kinds of client
//	go test -run StepDown -seed 100 -seeds 1000   the seeds 100 to 1099
//
// A seed does not determine the order in which goroutines run, so a failure may need -count to repeat.
package stepdowns
