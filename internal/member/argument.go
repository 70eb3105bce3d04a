package member

// # The way of a write
//
// node.Set(ctx, "/a", data) on a follower:
//
//   1. The caller's goroutine checks path and size (checkWrite), takes the default session and its next sequence number
//      (pace.Window.Begin), and encodes the command once: (session, sequence, acked-below, principal, path, data).
//      Node.Propose puts it into the queue of this node's proposer and waits on its own channel, its ctx, the session's
//      end and the node's.
//   2. proposer.run, one of a few goroutines, takes everything that has gathered (at most 1,024 commands or 128 KiB).
//      On a follower it sends one frame to the cell leader (forward) and waits for the answer. Up to 4 frames are on
//      their way at a time, and as many of what is urgent; one that is older than 10 ms makes room for the next.
//   3. On the leader a goroutine of the stream runs answerForward: the commands join the queue of the leader's own
//      proposer, together with local ones. Its proposer.run makes one raft entry of all of them and calls
//      raft.ApplyLog. One entry is in flight at a time, and a second one when 256 commands wait, since an entry costs
//      several flushes however much it holds, or when there are at most 5 in all, so that a lock that changes hands
//      does not wait for the entry with its last holder's next call. After an entry the leader gives those whom it just
//      answered a moment to ask again (gather, at most half of what an entry takes, 500 µs at most), so that 64 callers
//      share one entry instead of two or three. A lone caller never waits. What has to wait for a client's cache or for
//      a snapshot does not hold up the others of its frame: it is refused when those are answered, and asked for again
//      in a frame of its own.
//   4. raft's main goroutine hands the entry to the journal (one flush) and does not wait for it; its replication
//      goroutines send it on the append streams meanwhile; each follower stores it and answers. The entry moves to
//      log.db later. When a majority has it, the leader's own disk included, it is committed.
//   5. raft's FSM goroutine calls fsm.ApplyBatch. It first pokes the transport (kick), so that followers learn of the
//      commit at once instead of with the next entry. Then it executes each command through state.Machine.Apply,
//      publishes the new root, wakes those who wait for an index, tells sessions, waiters and watches what happened,
//      and only then gives the results to proposer.deliver.
//   6. Back: answerForward answers the frame with one outcome per command; the follower's proposer.run completes each
//      caller. The caller remembers the revision, so that its later FastGet is not older.
//
// # Why it is executed exactly once
//
// A command is bytes made once. Every attempt, on whatever way, carries the same (session, sequence). The state machine
// keeps the answers of a session's last commands, at least all that the session has not acknowledged (acked-below), and
// gives the first answer to a second copy. A command below acked-below is refused: its caller has its answer or has
// given up. A session belongs to the principal (who asks, by name) that opened it: a command that names another
// principal is refused before it touches anything of the session's, so that no client can spend, acknowledge or end
// what is another's. A command of an unknown session is refused and not executed, so a late copy cannot act for a
// session that ended. And a session cannot be opened again by a late copy of its opening: for each slot the state keeps
// the greatest id that was opened, for ever; ids at or below it are refused unless the session lives and the nonce is
// the same.
//
// # What an error means
//
// An attempt ends as applied (the state machine answered), refused (this copy is not in the log and will not be) or
// unknown. raft refuses before its log only with ErrNotLeader, ErrLeadershipTransferInProgress and ErrEnqueueTimeout; a
// forwarded frame is refused if the leader says so for each command, or if it certainly was not sent. Everything else
// is unknown, also every storage error: the entry may be on disk and survive. Node.Propose repeats an attempt that was
// refused or is unknown until the state machine answers. Overload and full limits are final only for a first copy;
// after an unknown attempt they are repeated too, because an earlier copy may yet be executed. So ErrUncertain is
// returned only when ctx ends, the session is lost or the node stops while at least one copy may be in the log. Lock,
// RLock and Campaign never return it: what a given-up call may have left behind is withdrawn by CancelLock, which names
// the call's sequence. Whether it meets the waiter, the holder, or comes before the call's own late copy, the call
// holds nothing afterwards.
//
// # Why waiting on raft's futures does not hang
//
// Futures of raft can stay unanswered for ever once raft was shut down with entries between its main goroutine and its
// FSM goroutine. Results do not come from futures but from ApplyBatch; the future only tells that there will be none.
// Node.promise waits for one, and gives up with ErrRaftShutdown once raft has ended, when nobody is left to answer.
// Callers should learn what happened rather than that nobody will tell, so the goroutines that wait on futures are
// given the time to finish before raft is shut down (Node.shutdown). They do: an entry that cannot commit is answered
// when the leader steps down, within its lease of losing its quorum; BatchApplyCh is off, so raft's main goroutine
// either has taken an entry, and answers it, or has not, and ApplyLog returns at Shutdown; and ApplyBatch never leaves
// raft's FSM goroutine, even when it fails. After a fault they are not waited for: their outcome is unknown, and said
// so.
//
// # The way of a read
//
// node.Get(ctx, "/a"):
//
//   1. On the leader, Term.ReadIndex of internal/leadership notes raft's commit index and joins the next round of the confirmer. When
//      the round ends well the caller waits until that index is applied (Node.at), loads the root and looks the path
//      up. No lock is held and nothing is written.
//   2. On a follower, callers join the next question of the reader, one goroutine with one question in flight. The
//      leader answers it as in 1. Each caller waits until the follower has applied that index and reads its own root.
//
// # FastGet
//
// FastGet reads the root of this node without asking. Its Age counts from the sending of the last question for a read
// index that the leader answered after a confirm round, and whose index this node has applied; on the leader from the
// start of its last good round. At that moment the memory had everything acknowledged before, so it is never older than
// Age says. So that Age stays small on an idle node, refresh asks the leader every heartbeat what it knows anyhow: an
// index, and how long ago everything acknowledged was at or below it. The leader begins a confirm round for that only
// if its last one is longer ago than a quarter of a heartbeat, so that members who ask at about the same time share one.
// Each Client remembers the newest revision it has seen, by writes and reads alike; FastGet waits for that revision if
// this node does not have it yet.
//
// # A dead leader
//
// raft's followers look at their last contact when a random timer of one to two HeartbeatTimeouts fires, and if the
// contact is younger than that, not again before another one. A follower that has not noticed refuses pre-votes, so the
// cell waits for the last one. detector has raft look when the contact is one HeartbeatTimeout old, and at three
// quarters of it (the leader's own lease, after which it has stepped down if it lost its majority) when the control
// stream from the leader broke, which it does at once when a process dies. It does so by reloading the timeout, which
// makes raft's timer fire. Followers look at slightly different moments, by the order of their ids, so that votes do
// not split. A follower that is wrong disturbs nobody: the others have their leader and refuse the pre-vote. The only
// voter of a cell has nobody to wait for: its raft looks as soon as it runs, and it leads a millisecond later. No lease
// depends on how long an election takes: a new leader gives all of them anew.
//
// # A leader that is only heard
//
// Some ways pass what is small and lose the rest. Then heartbeats keep a leader in office whose entries never arrive, and the cell takes no
// write until somebody mends the network. So a leader looks once a second who takes its entries (heed). If for 10 s they and it have been no
// majority, though the others answer and would be one without it, it rests: it sends no heartbeats, steps down when its lease ends, and
// asks for no votes for as long again. It could win otherwise, since it alone has the entry that nobody got. That was acknowledged to nobody.
// Its caller's attempt is of unknown outcome and made again, as after any change of the leader.
//
// What counts is whether anything moves, not whether a message is finished, so that a slow line or disk costs nobody the leadership. The
// kernel takes what it will never deliver, so what was written says nothing. But who hears nothing on a stream for its time-out ends it: an
// append stream that lasts for two of them carries something (transport.Deaf). Leaders of two voters stay, because the other one could not
// be elected without them.
//
// # Little disk space
//
// space.run looks once a second at what the disk of Options.Dir has left for this user, and keeps one of three words:
// enough, low (below Limits.MinFreeDisk), none (below a reserve of 8 MiB as well). The cell leader judges by its own
// word, before the log (Entry.Admit); Apply knows nothing of it. Low refuses with ErrNoSpace what makes entries
// larger or more, the same commands that a full state refuses. Everything else goes on: deletes, what ends or frees
// something, sessions, which a client needs to delete anything, locks, additions to numbers; the log that they grow is
// bounded by MaxLogBytes and was there before. None refuses all commands but the barrier. Those of the urgent lane
// (unlocks, cancels, ends of sessions, the leader's own decisions) are refused for the moment and not for good: they
// are tried again until there is room, so that an Unlock waits instead of failing. Membership changes do not pass
// through here.
//
// A voter adds its word to its answers in confirm rounds. A leader whose word is not enough hands over, by the way of
// TransferLeadership, to the voter that has caught up best of those that said enough in this term; what nobody
// said is no enough. If there is none the leadership stays. Two leaders cannot pass it to and fro: the one that gets it
// has room. A follower's word stops no write: its disk is its own matter until it is asked to lead, and a write that
// fails stops it.
//
// What a cell has filled by itself it gets back by deleting. The deletes stand in the log, and what they deleted in snapshots in
// a file that does not shrink; so while there is little room, a state that has become smaller is written into a new snapshot at
// once, and the file anew (compactor.relieves, storage.Store.GiveBack). For that snapshots never take the last 24 MiB of a disk.
//
// # When the log is compacted
//
// The compactor counts bytes: at 85 % of MaxLogBytes it takes a snapshot and keeps as many of the newest entries as fit
// in a quarter of it, at least 256, or at least 20 when entries are so large that 256 would fill half of it. At least 20 of
// them lie below the snapshot, however much was written beside it (raftLog).
