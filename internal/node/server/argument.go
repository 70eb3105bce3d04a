package server

// # Permissions
//
// Streams of clients have a purpose of their own, and the streams of all other purposes are for
// nodes. The principal of a client is the first name of its certificate (DNS names, then addresses,
// then URIs), or "client" without TLS. Each command must name this principal, and sessions belong
// to it. A member takes 20,000 clients. Each client may have 16,384 sessions, as many watches,
// 1,280 running ordinary calls and as many urgent ones.
//
// An operator changes the members, ends sessions and reads everything, whatever the access control
// lists say. With TLS an operator needs a certificate with which a node could join, or a name in
// Options.Operators. Without TLS every client is an operator, because it could join as a member
// anyway. The member that gets the call decides, so Options.Operators counts only on members that
// have it.
//
// FastGet reads the memory of the client's home. Its Age is the member's age plus the time since
// the client sent the call, which is longer than the time since the member measured its age. The
// call carries the newest revision that the Client has seen, and the member waits until it has this
// revision.
//
// A member sends a client the events of the sessions that the client has named. If a session was
// opened through another member, the client may name it before this member knows it. The opening is
// the first event of a session, so the member checks the owner then (Clients.checkOpenedSession),
// and no client learns of another client's grants. A client that names another principal's session
// after the opening is refused at once.
//
// A member stops tracking a session when it applies the session's end. A call may name the session
// after that, so the member tracks no session that its state shows to be over
// (member.IsSessionOver). An id that the cell has never opened stays tracked until the stream ends.
// A correct client names such ids only once, after the cell was restored from a backup.
