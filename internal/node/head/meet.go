package head

// The head also says where the cell is; join/meet.go has the rules. Each renewal and each claim replaces
// all addresses, so none needs a lifetime.

// Sighting is what a mirror's head says about where the cell is. The zero value means that it is unknown.
type Sighting struct {
	CellID string
	Addrs  []string // of the cell's voters
	Lives  bool     // this incarnation has seen the cell renew the head
	IsFree bool     // this replica may claim the head
	IsDead bool     // the cell's leases have run out

	Renewals   uint64 // how often the head has been renewed
	SavesFirst bool   // the cell that has renewed it last has confirmed only writes that it had saved
}

// Sighting describes the head as it was last read or written, without a call to the store.
func (k *Keeper) Sighting() Sighting {
	var h Head
	if seen := k.seen.Load(); seen != nil {
		h = *seen
	}
	o := k.observe(h)
	if !o.mayOwn(h) {
		return Sighting{}
	}
	return Sighting{
		CellID: h.CellID, Addrs: h.Voters, Lives: k.sight.showsRenewal(h),
		IsFree: o.mayClaim(h), IsDead: h.Phase == Dead && h.Leased, Renewals: h.Renewals, SavesFirst: h.SavesFirst,
	}
}

// PausedAt returns how many renewals this replica has seen, if its cell has paused and may be replaced, and otherwise 0.
// savesFirst says that it confirms only writes that the mirror has. A Raft leader with Join never pauses, whatever this
// node's horizon is. See "A paused cell" in argument.go.
func (k *Keeper) PausedAt(savesFirst bool) uint64 {
	if l := k.config.Lease; !savesFirst || l.Company().SomeHaveJoin || l.left() >= l.wanted() {
		return 0
	}
	return max(k.Sighting().Renewals, k.config.Lease.Company().Renewals) // A nonvoter, whom nobody asks, may have renewed it last.
}

// MayReplace reports whether a cell lets a head with that many renewals die, if one of its voters has that PausedAt.
// A head with fewer renewals is in an older copy of the store.
func MayReplace(pausedAt, renewals uint64) bool { return pausedAt > 0 && pausedAt <= renewals }
