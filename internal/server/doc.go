// Package server is a member's side of dialled clients: what they ask is judged, done through the member, and answered.
//
//	clients  the clients of a node, their calls, and what they are told of their sessions
//	screen   what a client may ask
//	relay    their KeepAlives, which go to the cell leader together
//	watch    their watches
//	lists    answers so large that only a few may be under way, and parts, in which they travel
//	locks    how locks stand, one or many
//	manage   what looks after the cell, and who may; backup: its state, in parts
//	member   what clients need of their node
//
// [Clients] owns what a node knows of its clients: their streams, the sessions that each is told of, and their watches.
// All of it ends with the stream. What must outlive that is in the cell's state, so a client may come back to any member.
//
// What crosses the border: calls and answers in the messages of package wire, by way of a stream of package transport;
// what the state machine did, from the node (Happened, Jumped); and for everything else the node as [Member].
//
// It is safe because a client is believed nothing. What a well-meaning one sees to is looked at again (screen), each is
// bounded in what it may have under way, and it speaks and hears for sessions of its own principal only. What it is
// promised comes from the cell leader, and counts from before it asked. See argument.go.
package server
