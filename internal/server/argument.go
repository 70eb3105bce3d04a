package server

// # Who may do what
//
// Streams of clients have a purpose of their own; a node's streams are for members. The principal of a client is the
// first name of its certificate (DNS names, then addresses, then URIs), and "client" without TLS. Each command must
// name it, and sessions belong to it. A member takes 20,000 clients, 16,384 sessions and as many watches of each, and
// 1,280 running calls of each lane and client.
//
// Who looks after the cell changes its members, ends sessions and reads everything, whatever the lists say. With TLS that takes a
// certificate with which a node could join, or a name in Options.Operators; without, whoever gets in could join as a member anyhow.
// The member that is asked judges it, so a list is good for the members that have it.
//
// FastGet asks the home's memory. Its Age is the member's and the time since the question was sent, which is more than
// what has passed since the member took its age. The question carries the newest revision that the Client has seen, and
// the member waits until it has that.
//
// A client is told what happens to sessions that it named. It may name one before this member has heard of it, because it
// was opened through another. Nothing happens to a session before its opening, so that is when the client is judged
// (Clients.opened), and nobody hears of another's grants. Who names it afterwards is refused at once.
