package candidacy

// # The rules
//
//  1. Each candidate keeps a registration in Dir. Only the first in the order waits in the lock's
//     queue. The queue stays fair, so Lock, RLock and candidates without a priority cannot starve.
//  2. The first registration is written after the first grant at the path. Before that it would
//     make a directory of the path, which ends a reader's Observe.
//  3. The order is: named by a switchover, already asking, not new, higher priority, started later.
//     Starts are revisions, so no clock matters. An update replaces old processes by later ones, so
//     the leadership moves at most once to an old process, and then to one that stays.
//  4. A registration is new for the first 5 s of each campaign. Otherwise a replica that crashes
//     after each start would be first while it is dead, and a leader that steps down would follow
//     itself. So rule 3 bounds the moves only of updates that take at least 5 s for a replica. A
//     registration that was created after the leader's grant also stays new until that leader has
//     confirmed it, by a write to the leader's own registration. A crashed leader holds the lock
//     until its lease expires, which can take longer than 5 s. It confirms nothing, so its
//     restarted process stays behind the candidates that were waiting. A leader without a
//     registration, or of a release without confirmations, is not waited for.
//  5. A candidate that was skipped (passed over or preempted) three times within an hour insists:
//     it stays in the queue, and as leader it ignores Preempt. Otherwise a preferred replica that
//     crashes whenever it leads would starve all others. The healthy candidate counts, because a
//     crash erases the memory of the sick one. It counts only leaders whose registrations are
//     younger than its own, so that one bad update does not spoil the next. Switchovers do not
//     count. A skip is forgiven when its leader says that its program has stopped it, as in an
//     update. Otherwise three healthy updates would put a canary in charge. A skip is also forgiven
//     when its leader steps down on request, and only the preempted leader counts a preemption.
//     Otherwise one crash of the preferred replica would be two skips for every other standby: one
//     by the stand-in, and one by the preferred replica when it returns. A failing program may
//     leave in these ways too, so twelve skips within an hour count even if they were forgiven.
//  6. Only the successor asks the leader to step down, and only from the head of the queue. A
//     switchover merely invites it. So no leader yields to a candidate that was dead before.
//  7. The invitation is one ephemeral file, for one generation. Of two switchovers at once, one fails.
//     A leader that gets a new generation after an outage keeps its registration. So it does not
//     count as another leader for rule 5, and a running switchover invites again for that generation.
//  8. A leader that a switchover has installed is not preempted, which would undo the operator's work.
//     A switchover to the present leader installs it too.
//  9. A leader that is asked ends the context of its function, and releases the lock when that has
//     returned. Nothing is taken from it.
//  10. A candidate queues anyway if it cannot read or write the registrations, or if it has seen
//      the lock
//     without a holder for 1 s. That includes a lock-delay. The delay gives a crashed leader the time
//     to restart and finish its probation, and the fair queue keeps it behind those who were waiting.
//  11. A cell that has reached a limit still lets a candidate with a registration enter the queue;
//      see isStandby in package leadership. Otherwise rule 1 would leave such a cell with one
//      standby. A candidate that comes later registers and campaigns from a reserve; see reserve.go.
//
// # Never two leaders
//
// A candidate leads only by a grant of the lock, and stops as every holder does. This package only
// chooses when to enter the queue, when to leave it, and when to release. A plain candidate may do
// each of these at any time. So no registration, however wrong or late, can make two leaders.
//
// # A leader in the end
//
// Let one candidate live and reach the cell. If the lock is free, the candidate learns it from the
// event of the release, or by polling if it cannot watch, or after rereadMax if it has lost the right
// to read. By rule 10 it queues at most 1 s later, whatever the registrations say, and stays until
// it sees the lock taken. The registrations and the places of dead candidates end with their
// sessions.
//
// # Failing candidates do not keep a healthy candidate out
//
// Let H be a healthy candidate that has waited for 5 s. A leader that fails campaigns again with a
// registration that is new, and younger than the registration of H. It comes before H only when
// that registration has finished its probation, which takes 5 s. During that time the lock is in
// one of these states:
//
//   - The crashed leader still holds the lock. It confirms no registration, so the probation does
//     not end (rule 4). A single crashing replica therefore does not follow itself. If the
//     registration of H is not confirmed either, that can happen once, and then the registration of
//     H is older than the grant.
//   - Nobody holds the lock, as during a lock-delay. Then H enters the fair queue (rule 10). H leaves
//     the queue only when it sees a holder, so leaders that crash too quickly to be seen only move H
//     forward. If H sees a holder whose registration is already gone, H uses the registration from
//     its previous read.
//   - Another candidate leads. If H sees that leader, and its registration is younger, H counts a
//     skip. H does not count preemptions, but each preemption raises the leader's priority, so only
//     a limited number can follow each other.
//
// After at most twelve skips H stays in the fair queue, and then keeps the leadership (rule 5).
//
// Counting skips is not enough by itself, because H counts only the leaders that it sees, and a
// leader can crash before H has read the lock. The argument still assumes that there are too few
// failing replicas to fill 5 s with terms that are each shorter than one read by H. It also assumes
// that twelve failures take less than an hour; slower failures leave the service working in between.
//
// # Reads that are left out
//
// If every candidate read all registrations after each change, starting n candidates would cost n³.
// But a change of one other registration moves a candidate by at most one place. So the candidate
// with p registrations before it skips p-1 such changes, and reads after the next one: the earliest
// that can make it the first. One change then causes about 1 + 1/2 + ... + 1/n reads. The lock, the
// invitation and the candidate's own registration can move it further, so their changes are never
// skipped. The leader's confirmation can too, so a candidate skips nothing while only that keeps
// its registration new.
//
// Starting n candidates still costs at least n², because each one gets every event and reads all
// registrations at least once. Less would need somebody to publish the head of the order, and
// candidates of the last release do not.
