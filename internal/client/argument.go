package client

// # The way of a call
//
// A Client stands on a cell, which is the Node in its own process or, after Dial, a remote: one stream to each of the
// addresses. The code of sessions, locks, elections and watches is the same on both. One member is the client's home:
// its calls go there, and that member acts for it as for its own callers. Any member will do, cell leader or not.
//
// client.Set(ctx, "/a", data):
//
//   1. The caller's goroutine checks path and size by the limits that the member told, takes session and sequence, and
//      encodes the command once, as on a node. Cell.try makes attempts with these bytes, each at the member that is
//      home by then.
//   2. An attempt (memberConn.call) is one call on the stream. At the member conn.Call runs in a goroutine of its own,
//      one of a bounded number (lanes; KeepAlives and what frees something have their own places). screen.admits
//      decodes the command and judges it again, since a client is not trusted: whose it is, of which kind, its path's
//      form, its sizes. Then Node.Propose brings it into the log for AnswerTime (2 s) at most.
//   3. The answer is an outcome: the state machine's result, refused, unknown, or that something is full. A member that
//      has none within 2 s says so, and the client asks again; with less, calls would lose their places in the queue of
//      a busy cell. So a member that is silent for 4 s is not waiting for a majority, it is gone: its stream is closed,
//      and another becomes home. If it was silent to a KeepAlive, a second connection to its address is tried before that
//      (attend), since the network may have forgotten the first.
//
// Cell.steer chooses the home: it keeps one that is in contact with a cell leader; if that has no answer, it asks all
// members at once, and the first to say that it is in contact, which is the nearest, becomes home. If none is in contact,
// calls wait at one that can be reached. A member that is behind says that it is not in contact (Node.Contact). Calls that get no
// answer have the home looked at, once before their ctx ends if that is soon: so they know by then whether they waited for a
// majority or for something else (Cell.explain). Watches are told with each answer, which comes early when the member falls
// behind (Node.Current), and who waits for a grant has it looked at after each KeepAlive.
//
// # Why a dialled call is executed exactly once
//
// The argument in internal/member speaks of copies of a command, whatever way they go. An attempt adds no other kind of
// copy: it carries the same (session, sequence), at whatever member, and members forward bytes without changing them.
// What differs is what ends a call. An attempt whose answer got lost, or came as unknown, may have been executed; from
// then on only a result of the state machine is final (verdict.offered), and a refusal, such as overloaded, is met by
// another attempt. Why a stream ended tells nothing about the calls that ran on it, not even if it was a refusal: that was
// the answer to another call (answerIn). So without ErrUncertain no copy of the command was executed or will be. When the session is gone and
// an earlier copy may have been executed while it lived, the call is uncertain, as on a node.
//
// Opening a session is the exception: each attempt opens another session, because the member makes the id, out of its
// slot. One that was opened although its answer got lost holds nothing and ends with its lease.
//
// # Why a dialled session is safe
//
// The client counts its lease from its own sending, of the KeepAlive or of the attempt that opened the session. A
// member relays a KeepAlive to the cell leader (Node.Renew) and never answers it from what it knows. So the leader
// receives it after the client's sending, and the argument for sessions in internal/leadership holds unchanged; the hop only
// makes the client's count end earlier. A member gathers the KeepAlives of its clients for up to 50 ms and asks once for
// all of them (relay), which takes most of the calls and confirm rounds away. Clients send at the same moments (fallIn), so
// that one awakening of their member serves many. Both waits lie between the client's sending, from which it counts, and
// the leader's receipt: they cost up to a tenth of a second of a lease, and no safety.
//
// A KeepAlive need not go through the home (renewer). Whichever member passes it on, and however many copies there are, the
// leader receives each after it was sent, and the client counts from before the first was sent. So the next member is asked
// as soon as one has failed, and a lease of a second outlives a member that froze.
//
// While there is no leader, a KeepAlive waits at its member instead of failing (Node.Renew); what fails is repeated at
// intervals that grow to a twelfth of the lease; and a client whose home is not in contact looks for another at growing
// intervals, not at each attempt. Without these three, a thousand clients that ask again at once kept a cell on a busy
// machine from electing a leader for a minute, and so lost their sessions.
//
// # Pushes
//
// A grant, the refusal of a campaign, the end of a holding and the end of a session reach a client as frames that it
// did not ask for. A member tells a client of the sessions of which it has sent a command or a KeepAlive (conn.track),
// from fsm.ApplyBatch, by way of server.Clients.Happened. The frames go into the stream's buffer and never wait; a
// client that takes so little that a megabyte is before it loses the stream.
//
// No grant is missed. Tracking comes before the command is offered, so what becomes of the command is applied at that
// member afterwards. When the home changes, the client first has the new home track all its sessions, and then every
// waiting call looks after its place by a linearizable read (Client.review): a grant before the tracking is seen by the
// read, a later one is pushed. The same happens when a member was sent a snapshot, whose events it never saw. A grant
// that comes twice does no harm.
//
// # Watches
//
// A watch is registered at the home, which has a place in its topic's log for it and nothing else. The client asks for
// what comes next, and the answer waits until there is something (conn.next) and holds as many whole revisions as fit
// in 64 KiB, or one that is larger, in several frames. Nothing is sent that was not asked for, so a slow loop fills no
// queue. When the home changes the watch is registered there from the revision after the last one that was told whole.
// All members have the same events under the same revisions, so there is neither gap nor duplicate; if the new home has
// forgotten so much, the watch has lagged.
