package mirror

// # Pieces
//
// A cell whose backup compresses to more than 256 KiB keeps most keys in pieces (list.go). The changes then have a
// list of pieces, and all keys that differ from them. The copy has such a list too, of an earlier moment. A store
// cannot delete, so the name of a piece is used again when neither list needs it. Steps 1 to 11 of argument.go stay.
//
//  12. Only a write of the changes or the copy saves. It has the whole list, so steps 1 to 4 hold as long as each listed
//     piece stays as it was written. The list names the nonce of each piece. So a piece that is lost or damaged gives no
//     state, and never a wrong one.
//  13. A piece is labelled with the nonce of the changes. Only its writer lists it first, and only in the write that
//     replaces these changes, or, if they are a seal, in the next copy. A replica overwrites a piece only if, after
//     reading it, it finds the changes as it knew them, with another nonce than the label, and the name in neither
//     list. So no later write can list that piece. A late write of a piece has to find the same dead piece, or fails.
//  14. A replica that continues another's list must know the keys that differ from it (history.go). A key that has kept
//     its value since before the saved state has that value in it. A key that has come and gone meanwhile is in a newer
//     piece, or beside the list. Without such a history, the replica compares all pieces.
//
// # A failover of the store leaves the copy whole
//
// A store that fails over goes back to the state after any earlier write, and goes on from there. It can do so between
// any two calls, and no call need fail. A swap then shows only that its own value is unchanged. So no read before a swap
// proves anything about the other values at the time of that swap. What does prove it is this order:
//
//	write A, write B, read A
//
// If the read finds A, then A was in the store when B was written, and a store that has B also has the write of A.
// A later swap that replaces B can therefore rely on A. Where no such B is at hand, the saver makes one: it touches the
// value, which gives the same content a new version.
//
//  15. A save counts only when its new pieces have been read after the write that lists them. No later save keeps them
//     without that read, which a new saver makes up for. A loss is repaired in the next turn, by the comparison of step 14.
//  16. A copy lists no draft, which is a piece so small that it will soon be merged.
//  17. Before a replica gives the copy a list, it seals, touches the copy, and then reads the seal and each piece that
//     the seal does not list. So the swap succeeds only in a store that has had the seal and all listed pieces.
//  18. Before a replica overwrites a piece that is no draft, it touches that piece, and then reads the copy and the
//     changes, as in step 13. So the swap succeeds only in a store whose lists have already dropped that piece.
//  19. A touched copy without its seal shows that the store has lost a write. Step 3 then no longer holds back a late
//     copy. So the replica touches the copy again before it does anything else, and that late write fails.
//  20. A cell that has just outgrown a backup has nearly all keys in pieces that no copy lists. So until the first changes
//     after a copy with a list, the changes are as careful as a copy: a replica touches them, and then reads the copy
//     and the new pieces. While the copy has no list, step 18 also covers drafts. The last save has no time for
//     that touch. It reads the pieces afterwards, and repairs a loss before Close returns.
//
// So after any failover, the copy alone is a whole, older state. The exception is the first copy of a mirror, before
// which nothing was saved.
//
// Otherwise the changes get less: a failover just before their swap can lose a new piece, and one just
// before a draft is overwritten can bring back changes that list it. The saver repairs that in its next turn. But if it has
// only emptied the draft, and no key changes, the repair can take checkInterval. If all replicas crash before it, the next
// cell waits until an operator accepts the older keys of the copy. Touches would close these gaps too, but drafts and
// changes are most of what a mirror writes, and would cost twice as much.
//
// model_test.go checks these steps after each write, and internal/test/mutants/pieces.md has their mutation tests.
