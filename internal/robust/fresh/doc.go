// Package fresh searches small worlds in whole: everything that can happen, in every order, to three nodes that found their cell with
// Peers, to processes that find each other by a name with Expect, and to the raft of a cell whose disks are lost and replaced. The nodes
// decide by the functions that real ones have, join.Seeker.Judge and leadership.Claim.Judge, so a change of these is searched with the next
// test.
//
// What can happen: nodes stop and start; answers are as old as they like to be; disks are lost, and old ones come back; a node of
// another cell answers at the address of a member; a name tells of some nodes late, or forgets them. How much of it is what the cases
// of a test say.
//
// What counts as a failure: two cells that both had a leader, two leaders in one term, the loss of a committed entry, and a state that
// is stuck: from which no way leads to one cell with all nodes unless something more goes wrong. The test prints how it came about.
//
//	go test ./fresh         small worlds, 3,000,000 states in half a minute of one processor
//	go test ./fresh -full   large ones, too: minutes, and 5 GB
//
// Three nodes are what fits, and five of which nobody is told of more than two others. Package sim has cells of more, with the whole
// product, and sees a part of what can happen to them.
package fresh
