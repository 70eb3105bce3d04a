// Package held has the table of the changes that a member has applied, and may not show yet, because the
// cell's mirror lacks them. argument.go says why no later cell undoes a write that somebody has learned of.
package held

// A change lasts if it writes or deletes a permanent key, or changes rights (state.Event.Lasts). Ephemeral keys,
// locks and a leader's value do not last, because they end with the cell's sessions.
//
// # Nobody learns of a lasting change before every later cell is sure to have it
//
//  1. Each member adds the lasting changes to its Table before their state becomes readable. They stay there until
//     their revision is released.
//  2. A snapshot does not say what has changed. So the member holds all paths up to the snapshot's revision, until the
//     Raft leader has named the paths that it holds itself. The same is true of changes beyond bytesMax.
//  3. A result, an answer, a tree, a cache's entry or an event leaves the member only when no change up to its revision
//     is held at its path, or below it if it shows children (member/held.go). That covers failed conditions, and
//     results that the state machine repeats. Only the response is late, so reads, caches and retries keep their arguments.
//  4. FastGet must work without a quorum, so it shows the entry from before the held changes, with a true Age.
//  5. A revision is released when the saver says that every later cell will have it (step 21 in mirror/argument.go).
//     That is a fact about committed entries, so members may pass it on in any order, and a new Raft leader needs no
//     rule (member/release.go). A saved state is a prefix of the log, so it has all earlier writes too.
//
// Locks never wait. If a lock moves after its holder's uncertain write, the next holder's read of that key waits by
// step 3. Rights apply at once, and a write that an unsaved right allows is saved after that right.
//
// # Where the promise ends
//
//  6. A follower holds nothing under a Raft leader that holds nothing, because that leader does not tell it of saves.
//     Such a leader has a relaxed Sync, no mirror or an older release.
//  7. With Join, a cell must survive a wrong mirror. So its Raft leader also releases what the store has not taken in
//     time, and then all changes until a save succeeds. A single voter does not, because its quorum keeps nothing.
//
// A backup, revision numbers and the number of a key's children can reveal a held change, but not its contents.
//
// The tests are in internal/test/mirrors, and the mutation tests in internal/test/mutants/held.md.
