package health

import (
	"cmp"
	"slices"
	"strings"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/protocol/cure"
)

// Replicas without Join meet in their mirror. They have neither a DNS name nor a number to expect, and any one of
// them replaces a lost cell. But they need the store, and the addresses that they advertise.

// lacksJoin reports whether n finds its cell in the mirror.
func lacksJoin(n chubby.Status) bool { return n.Settings["Join"] == cure.NoJoin }

// hasJoin reports whether n is a replica with Join and Expect.
func hasJoin(n chubby.Status) bool { return isReplica(n) && !lacksJoin(n) }

// meets reports whether the replicas that respond have no Join.
func (s *survey) meets() bool {
	nodes := slices.Concat(s.nodes, s.freshNodes)
	return slices.ContainsFunc(nodes, lacksJoin) && !slices.ContainsFunc(nodes, hasJoin)
}

func isPaused(n chubby.Status) bool { return strings.HasPrefix(n.Waits, cure.Paused) }

// findPause reports that the cell waits for the mirror's store.
func (s *survey) findPause() []Finding {
	n := s.bestInformedNode()
	if n == nil || !isPaused(*n) {
		return nil
	}
	cause, fix, _ := strings.Cut(Escape(n.Waits), "; ")
	return []Finding{{Kind: Refused, Text: cause, Cure: fix}}
}

// findMirrorWithoutCell reports that the mirror does not lead the caller to a cell. Members that respond
// without a Raft leader, or have paused, say more themselves.
func (s *survey) findMirrorWithoutCell() []Finding {
	if !s.view.ViaMirror || len(s.nodes) > 0 && (s.view.MirrorErr == nil || s.leaderID == "" || s.findPause() != nil) {
		return nil
	}
	if s.view.MirrorErr == nil {
		var addrs []string
		for _, p := range s.failedProbes {
			if isUnreachable(p.Err) {
				addrs = append(addrs, p.Addr)
			}
		}
		if len(addrs) == 0 {
			return nil
		}
		return []Finding{{
			Kind: Unanswered, Text: "a cell renews the mirror, but does not respond from here at " + joinNames(addrs),
			Cure: "run this command on a machine of the replicas. If the cell does not respond there either, " + cure.MemberAddress,
		}}
	}
	cause, fix, _ := strings.Cut(Escape(s.view.MirrorErr.Error()), "; ")
	switch {
	case len(s.nodes) > 0:
		cause += ", but the cell at its last addresses works"
		fix = "check that CHUBBY_MIRROR names the replicas' own store and no copy of it, and that the replicas reach that store"
	case len(s.freshNodes) > 0:
		return nil
	default:
		fix += ". To ask a running replica, pass its address in --addrs"
	}
	return []Finding{{Kind: Unanswered, Text: cause, Cure: fix}}
}

// describeMeetWait returns why a replica without Join is in no cell, and the fix.
func describeMeetWait(n *chubby.Status) (cause, fix string) {
	cause, fix = describeMirrorWait(n)
	if before, _, ok := strings.Cut(n.Waits, "; "+cure.IfTheyRun); ok {
		// The mirror's own fix applies if those members have died.
		return Escape(before), cure.IfTheyRun + cure.MemberAddress + "; " + cmp.Or(fix, "otherwise wait")
	}
	return cmp.Or(cause, Escape(n.Waits)), cmp.Or(fix, "wait a few seconds. If this persists, read the log of "+Escape(n.ID))
}

// adviseTakeover returns the fix for members without Join that have lost their quorum.
func adviseTakeover(survivor *chubby.Status, running string) string {
	const cutOff = ". If they are still running, find out why "
	keep := "; do not restart " + running + ", because the mirror may lack the newest writes"
	if survivor.Settings["Sync"] == "SyncAlways" {
		keep = "; do not restart " + running + ", because that does not shorten the wait"
	}
	if _, left, ok := strings.Cut(survivor.Mirror.Waits, cure.TakesOver); ok {
		return "if those replicas have exited, wait, because" + cure.TakesOver + Escape(left) + keep + cutOff + running + " cannot reach them"
	}
	if cause, fix := describeMirrorWait(survivor); cause != "" {
		return "no replica can take over yet (" + cause + "): " + fix + ". Do not restart " + running + " for any other reason" +
			cutOff + running + " cannot reach them"
	}
	return "if those replicas have exited, wait until a replica takes over" + keep + cutOff + running + " cannot reach them"
}

// reportOnlyReplica describes a cell of one without Join. That is a usual size, but a replica that the others
// cannot reach is alone too, and cannot know of them. A cell of two has one voter on purpose.
func (s *survey) reportOnlyReplica() Finding {
	id := Escape(s.leaderID)
	if slices.ContainsFunc(s.nodes, func(n chubby.Status) bool { return n.ID != s.leaderID && lacksJoin(n) }) {
		const text = " is the only voter, because two voters tolerate no more failures than one"
		return Finding{Kind: Spare, Advice: true, Text: id + text, Cure: "start one more replica"}
	}
	return Finding{
		Kind: Spare, Advice: true, uncounted: true,
		Text: id + " is the only voter",
		Cure: "if you run one replica, do nothing. If you run more, check that they reach " + id + " at " +
			Escape(s.memberAddr(s.leaderID)) + " before you restart any: run chubby doctor on one of them",
	}
}

// findPartialJoin reports that only some replicas have Join.
func (s *survey) findPartialJoin() []Finding {
	const fix = "finish the rolling update that adds or removes Join, because until then a network partition can make two cells"
	return s.findDifferingValues("the values of Join", fix, func(n chubby.Status) string {
		if hasJoin(n) {
			return "addresses"
		}
		return n.Settings["Join"]
	})
}

// cureTwoMeetingCells is the fix for two cells of one name whose replicas have no Join.
const cureTwoMeetingCells = "if the older cell has paused or has no quorum, it grants nothing: " +
	"repair its access to the mirror's store, and its replicas join the newer cell. " +
	"If both cells work, they have different mirrors: back up each cell, with only that cell's addresses in --addrs, " +
	"and then restart the replicas of one cell with the other cell's mirror"
