package cache

// Why a Get from the cache of a dialled Client is linearizable, and one that a member of the cell answers from memory.
//
// # The way of a cached entry
//
// A dialled Client with DialOptions.CacheBytes keeps contents, absence and Stat of files in its own memory
// (cache.Store), and answers Get and Stat of what is there without asking anybody (Chubby §2.7). Such a Get is still
// linearizable: before anybody changes an entry, the cell leader has every cache drop it. internal/cache is the
// protocol, pure; caches.go and admit.go in internal/leadership are its places in the cell leader, internal/nearcache is that of
// who reads.
//
//   1. Client.cached finds nothing in the store and asks the cell leader, on the stream to that member, for a fill
//      (nearcache.Cache.Fill). If no leader can be reached so, the Client asks its member as if it had no cache.
//   2. On the leader caches.fill first notes that this client has the entry (Registry.Register), then notes the commit
//      index, joins a confirm round, waits for the index and reads. The answer says whether the client may keep it,
//      under which cache lease, and the number of the newest invalidation that the client had been sent when it was
//      registered.
//   3. Store.Fill keeps it. From now on Client.Get finds it there, and looks at the clock.
//   4. A command that touches the entry reaches the leader's proposer. Entry.Admit looks at each command before it is
//      proposed (cache.Of: what may it change?). What touches a registered entry is set aside; others are proposed at
//      once. The client's poll, which waits at the leader, is answered with the paths to drop.
//   5. The client drops them (Store.Invalidate), and its next poll says so. When each client has said so, or has
//      lapsed, the command goes back into the queue (Proposer.Resume) and on as every other.
//
// Invalidations of a client have numbers. Instead of relying on one stream's order, an answer carries the number as of
// its registration, and an acknowledgement the number up to which all is dropped. So fills, invalidations and
// acknowledgements may overtake each other.
//
// # Leases
//
// A client may use its cache for 1.5 s from sending a fill or a renewal that the leader granted (cache.ClientLease).
// The leader waits for it for 1.5 s x 1.01 + 200 ms from receipt (cache.LeaderLease), which is later by any two clocks
// within 1 % of real time. The client looks at its clock (CLOCK_BOOTTIME) after it has found the entry and before it
// answers. When its lease has ended it drops everything before it takes a new one.
//
// A client that leaves an invalidation unacknowledged for 250 ms gets no longer lease. So no writer waits for a client
// longer than 250 ms + LeaderLease, which is less than 2 s, whatever the session's lease is. A Client that does not use
// its cache for 10 s stops renewing, and costs writers nothing.
//
// The lease is granted in the same step as a KeepAlive of the session (caches.confirm), so only under proof of
// leadership newer than the receipt, only while the session's end has not been decided, and with the session's own
// lease extended beyond it. Hence no session is ever expired while its client's cache lease runs. When a Client ends
// its session itself, it drops everything first (Client.uncache). So once a session has ended nothing is left under
// it, and the leader waits for its client no longer (Registry.Ended).
//
// # Why a cached Get is linearizable
//
// Let a Get find entry E of path P in the store at time t, and read the clock after that and before the lease's end.
// Claim: at t no change of P that E does not show has been acknowledged, or read by anybody. Then the Get takes effect
// at t.
//
// Within the term of the leader that registered it. A change of P is a command that touches P.
//
//   - Was it admitted before the registration, then its outcome was applied before, or P was not registered: from
//     admission until its outcome is applied on the leader P is uncacheable (Registry.cacheable), and a command whose
//     outcome the leader does not know makes it so for the rest of the term. Applied before the registration, E shows
//     it, since the read came later.
//   - Was it admitted after the registration, then it found it, and it is not proposed before this client acknowledged
//     or lapsed. If it acknowledged, the client had dropped E before; an answer to a fill that was registered before
//     that invalidation, and arrives later, is not kept, because its number is lower (Wish.dirty). If it lapsed by the
//     leader's clock, the client's lease had ended before; a new one has a new number, under which no answer of the old
//     one is kept.
//
// So while E is in the store under a lease that stands, no command that changes P has even been proposed.
//
// Terms before. What earlier leaders proposed and is in the log lies below the barrier of this term, and is applied
// before anything is registered.
//
// Terms after. Let a leader of a later term be elected. It proposes no command of any client, and decides nothing by
// one, before each session that is marked as caching in its state has named this term as the one under which it holds
// what it holds, or LeaderLease has passed since its barrier (caches.start, Term.Open). The mark is in the log
// since the session was opened, so it lies below the barrier. A former leader cannot have granted a lease by a call
// received after the election: its confirm round would have failed, as for reads. So what it granted was sent before
// the barrier and ends before the wait does. A client names a term only once an answer of that term's leader told it of
// the term, whereupon it dropped everything of earlier ones and refuses their answers from then on (Store.adopt). It is
// not enough that it says to hold nothing in no term (Registry.Flushed): an answer of the former leader, which may be
// the same member, may be on its way to it.
//
// Ends of sessions change what the session has at that moment: its ephemeral entries, and the locks that it holds or
// waits for. So a command that ends sessions first waits until their other commands are decided, and keeps new ones
// from beginning; then it looks (State.Belongings) and goes on as any other (Registry.drain). What a session with very
// many entries leaves behind is changed later, by commands that name the paths.
//
// Rights. A fill is checked like every read. What can change who may read what makes caches drop it: new names on an
// entry, that entry and everything registered below, because what is absent has the rights of its nearest ancestor; a
// change of a list below /acl, everything. Absence below a directory that goes by itself is not kept, and directories
// are not: whatever comes or goes in one changes it.
//
// Whose word counts. A member takes a client's word only for sessions of that client's principal.
//
// Detours. A client that does not reach the cell leader asks it by way of another member (Node.ServeCache). That adds time between
// the client's sending, from which it counts, and the leader's receipt, and may bring one question to a leader of one term and
// the next to that of another. Neither matters: the client compares terms in each answer, as with a member that leads again.
//
// # Members of the cell
//
// A member with Options.CacheBytes does the same while another one leads (localCache in internal/member). Three things differ.
//
// Leases. A member has no session for this. Its lease is readlease.Lease, at most 150 ms, from the sending of its wish, and the
// leader waits for readlease.Time of that, which is longer by any two clocks within 1 % of real time. It is granted only if a
// confirm round that began after the receipt brought a read lease: a majority of the voters promised to elect nobody before it is
// over (internal/readlease). So when a leader of a later term is elected, nothing that a former one let members keep stands any more,
// and the new one waits for no member (AwaitFlush names sessions only). That replaces "Terms after" above.
//
// Who hands over gives the read leases up before they end. First it grants no member anything any more (Term.leasing, looked at in the
// step that builds the answer), then it has all members drop everything (Registry.EmptyMembers), and only then the voters are
// released. An answer to a wish from before that finds its registration gone (Registry.Stands), also when the leader stays after
// all and the read lease that backs it is over. If it renews a lease, that is shorter than those of what is registered afterwards,
// since leases count from the sending.
//
// Contents do not travel. The leader's answer to a fill names a commit index noted after the registration, and the member
// takes the entry from its own state, once that has everything up to there. Claim: as long as the registration stands, every state
// of any member at that index or later has the entry as it is. What changes it and was proposed before the registration was
// applied on the leader by then, or the path was uncacheable: so it is at or below the index. What changes it later is not
// proposed before this member has dropped the entry, or its lease has ended, and in both cases Store.Fill does not keep
// what was taken. The same holds for the rights to it, since what changes them touches it too. A state of an index below would
// not do: the member may be behind.
//
// Who registers. Each entry that a member keeps costs its next writer a round trip. So a member asks for one only when it is read a
// second time within a second or two and has not changed in between (firstReads). A scan, and what changes as often as it is
// read, costs nobody anything. A member that reads nothing for a lease does not renew it, and then leaves the leader too.
//
// # What it costs others
//
// A writer to an entry that is cached pays one round trip to the slowest of the clients that cache it, or their lease
// if they are dead. Commands set aside count in the proposer's queue, and no more than a quarter of it may be set
// aside; more are refused as overload. A writer to other entries pays a look at the registry: bench/README.md. A leader
// change costs the round trip of a poll, or, when a caching client died within its session's lease before it, up to
// LeaderLease. A client that keeps an entry and does not acknowledge, by fault or by intent, costs each writer of that
// entry up to 2 s, again and again; whoever may read an entry may do that to its writers.
//
// A member that is gone costs the writer of an entry that it keeps 0.2 s at most, and a new leader nothing.
//
// internal/cache's TestModel runs leaders, clients, members, log and network with random delays, losses, pauses, deaths and
// clock rates, and compares every cache whose lease stands with the state after every step. It fails if any of the
// steps above is left out.
