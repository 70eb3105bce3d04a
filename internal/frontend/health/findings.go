package health

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"syscall"

	"github.com/chubbygo/chubby"
)

// findings looks for everything. What is wrong comes before advice, and else what is looked for first is to be mended first.
func (s *survey) findings() []Finding {
	var wrong, advice []Finding
	for _, look := range []func() []Finding{
		s.quorum, s.refusals, s.lostDisks, s.twins, s.addresses, s.otherCells, s.silence, s.pair, s.freshNodes, s.unready, s.spares, s.elections, s.littleDisks, s.slowDisks,
		s.certificates, s.clocks, s.releases, s.options, s.states, s.unnamed, s.uncovered, s.founders,
	} {
		for _, f := range look() {
			if f.Advice {
				advice = append(advice, f)
			} else {
				wrong = append(wrong, f)
			}
		}
	}
	return append(wrong, advice...)
}

// down reports whether an address failed as that of a node does that does not run: nobody was reached there.
func down(err error) bool {
	var dial *net.OpError
	return errors.Is(err, syscall.ECONNREFUSED) || late(err) || errors.As(err, &dial) && dial.Op == "dial"
}

// answered reports whether somebody is at an address who is a node, but gives no Status.
func answered(err error) bool {
	return errors.Is(err, chubby.ErrPermission) || errors.Is(err, chubby.ErrWrongCell) || errors.Is(err, chubby.ErrConflict)
}

// expired reports whether the certificate of a node was refused here for its time.
func expired(err error) bool {
	var invalid x509.CertificateInvalidError
	return errors.As(err, &invalid) && invalid.Reason == x509.Expired
}

// cause says in a few words why an address gave no answer.
func cause(err error) string {
	var name *net.DNSError
	switch {
	case errors.As(err, &name) && name.IsNotFound:
		return "there is no such name"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "nobody listens there"
	case late(err):
		return "no answer"
	case expired(err):
		return "its certificate has expired, or a clock is wrong"
	case errors.Is(err, chubby.ErrConflict):
		return "an older release is there, which does not tell how it is"
	}
	first, _, _ := strings.Cut(err.Error(), "; ") // the rest is for logs
	return Plain(first)
}

func late(err error) bool {
	var t interface{ Timeout() bool } // contexts, sockets and deadlines have it
	return errors.As(err, &t) && t.Timeout()
}

// addresses tells of those that lead to no node of the cell, or to one that does not answer us.
func (s *survey) addresses() []Finding {
	// A member that is down may be known to the others by another spelling of its address. Then silence tells of it.
	silent := 0
	for _, m := range s.members {
		if !m.Answers {
			silent++
		}
	}
	unknown := 0
	for _, p := range s.failed {
		if down(p.Err) {
			unknown++
		}
	}
	var all []Finding
	of := make(map[string]int) // what is wrong, to its place in all
	var at [][]string          // the addresses of each
	var last []chubby.Probed
	for _, p := range s.failed {
		if down(p.Err) && len(s.nodes) > 0 && (unknown <= silent || s.alone()) {
			continue
		}
		why := cause(p.Err)
		if errors.Is(p.Err, chubby.ErrWrongCell) && p.Status.Cell != "" {
			why = "cell " + Plain(p.Status.Cell) + " is there" // the same for all its nodes
		}
		i, ok := of[why]
		if !ok {
			i = len(all)
			of[why] = i
			all, at, last = append(all, Finding{Kind: Unanswered, Text: why}), append(at, nil), append(last, p)
		}
		at[i] = append(at[i], p.Addr)
	}
	for i := range all {
		all[i].Text = list(at[i]) + ": " + all[i].Text
		s.cureAddress(&all[i], last[i], verb(at[i], "the node at ", "the nodes at ")+list(at[i]))
		if down(last[i].Err) && s.leaderID != "" && !s.alone() && silent == 0 && len(s.members) > 1 {
			// The cell is whole: whoever was there has moved, or was removed. One member alone has just been restored.
			all[i].Advice, all[i].Cure = true, "no member is missing: leave out the addresses that nobody has any more; this shows where they come from"
			all[i].Type = []string{s.view.command("config")}
		}
		if s.diskless() && down(last[i].Err) && !errors.As(last[i].Err, new(*net.DNSError)) {
			all[i].Cure, all[i].Type = cureReplicaAddress, nil
		}
	}
	return all
}

// cureAddress says what to do about addresses that failed as one of them did.
func (s *survey) cureAddress(f *Finding, p chubby.Probed, nodes string) {
	var name *net.DNSError
	switch {
	case expired(p.Err):
		f.Cure = "renew the certificate of " + nodes + "; new files are read without a restart. If it is good, set the clock, there or here"
	case errors.Is(p.Err, chubby.ErrPermission) && s.leaderID != "" && !s.alone():
		f.Cure = "start " + nodes + " with the secret or certificate that the others have"
	case errors.Is(p.Err, chubby.ErrPermission):
		f.Cure = "use the secret or the certificate of this cell; this shows which are used now, and where they come from"
		f.Type = []string{s.view.command("config")}
	case errors.Is(p.Err, chubby.ErrWrongCell):
		f.Cure = "correct the address, or name the cell that is there"
		if p.Status.Cell != "" {
			f.Type = []string{s.view.Command + " --cell " + Quote(p.Status.Cell) + " doctor"}
		}
	case errors.Is(p.Err, chubby.ErrConflict):
		f.Cure, f.Advice = "upgrade "+nodes, true
	case errors.As(p.Err, &name):
		f.Cure = "correct the address, or the name service"
	case errors.Is(p.Err, syscall.ECONNREFUSED):
		f.Cure = "start " + nodes + ", or correct the address"
	case down(p.Err):
		f.Cure = "see whether " + nodes + " can be reached: does the machine run, is a firewall in the way"
	default:
		f.Cure = "name the cell's secret or certificates, if it has any: --secret-file, or --cert, --key and --ca. " +
			"If something else is there, correct the address. This shows which settings are used now"
		f.Type, f.last = []string{s.view.command("config")}, true
	}
}

// otherCells tells of nodes that are not in the cell to which most addresses lead.
func (s *survey) otherCells() []Finding {
	var all []Finding
	for _, p := range s.strays {
		f := Finding{Kind: TwoCells, Text: Plain(p.Addr) + " leads to " + Plain(p.Status.ID) + ", which is in another cell"}
		switch {
		case p.Status.Cell != s.name:
			f.Text += ", " + Plain(p.Status.Cell)
			f.Cure = "leave the address " + Plain(p.Addr) + " out"
		case p.Status.Epoch < s.nodes[0].Epoch:
			f.Text += " of this name, an older one"
			f.Cure = "if " + Plain(p.Status.ID) + " should be in this cell, stop it, remove its directory, and start it again; else leave its address out"
		default:
			f.Text += " of this name"
			f.Cure = "leave out the addresses of the one that is not meant; if there should be one cell only, stop the nodes of the other, " +
				"remove their directories, and start them again"
		}
		all = append(all, f)
	}
	return all
}

// quorum tells of a cell that nobody leads.
func (s *survey) quorum() []Finding {
	all, answer := s.voters()
	if len(s.nodes) == 0 || s.leaderID != "" {
		return nil
	}
	if f, _, ok := s.widow(); ok {
		return []Finding{f}
	}
	var run, silent, empty, others, addrs, distrust, old, back []string
	hangs := false
	keeper := s.best()
	for _, m := range s.members {
		addrs = append(addrs, m.Addr)
		if _, fresh := s.waits(m.ID); m.Answers {
			run = append(run, m.ID)
		} else if fresh {
			empty = append(empty, m.ID)
		} else if s.wasSetBack(m.ID) {
			back = append(back, m.ID)
		} else if expired(m.err) {
			old = append(old, m.ID)
		} else if m.distrusts() {
			distrust = append(distrust, m.ID)
		} else {
			silent = append(silent, m.ID)
			hangs = hangs || m.err != nil && late(m.err)
		}
		if m.ID != keeper.ID {
			others = append(others, m.ID)
		}
	}
	if answer > all/2 {
		return []Finding{{
			Kind: LostQuorum, Text: "most voters answer, and have elected nobody",
			Cure: "wait a few seconds. If it stays so, see whether they reach each other at " + list(addrs) + ", and what their logs say",
		}}
	}
	var why, cure []string
	if len(silent) > 0 {
		why, cure = append(why, list(silent)+verb(silent, " does", " do")+" not answer"), append(cure, "start "+s.places(silent))
		if hangs {
			cure[0] += ", after ending those whose process hangs"
		}
	}
	if len(empty) > 0 {
		why, cure = append(why, list(empty)+verb(empty, " has", " have")+" an empty disk"), append(cure, "bring back the old "+verb(empty, "disk", "disks")+" of "+list(empty))
	}
	if len(back) > 0 {
		why = append(why, list(back)+" came back with an older copy of "+verb(back, "its disk", "their disks"))
		if len(cure) == 0 {
			cure = append(cure, "bring back the newest "+verb(back, "disk", "disks")+" of "+list(back))
		}
	}
	if len(old) > 0 {
		why = append(why, "the "+verb(old, "certificate", "certificates")+" of "+list(old)+" expired, or a clock is wrong")
		cure = append(cure, "renew the "+verb(old, "certificate", "certificates")+" of "+list(old))
	}
	if len(distrust) > 0 {
		here := list(run)
		if s.view.Self == "" {
			here += " and this command"
		}
		why = append(why, list(distrust)+verb(distrust, " runs, and has", " run, and have")+" another secret or certificate than "+here)
		cure = append(cure, "give "+here+" the secret or certificate of "+list(distrust)+", or the other way round")
	}
	f := Finding{
		Kind: LostQuorum, Text: strings.Join(why, ", ") + "; without a majority nothing can be written",
		Cure: strings.Join(cure, " and "), last: true,
	}
	if len(distrust)+len(old) > 0 {
		return []Finding{f} // nothing is lost
	}
	if keeper.Dir == "" && keeper.Settings["Expect"] != "" {
		f.Cure = "start others, if these have ended: then the replicas begin a new cell by themselves within a minute, and what this one stored is lost. " +
			"If they still run, see why " + list(run) + verb(run, " does", " do") + " not reach them"
		if addresses, ok := waitsForAddresses(keeper); ok {
			f.Text, f.Cure = f.Text+", and "+addresses, cureReplicaAddress
		}
		return []Finding{f}
	}
	if keeper.Dir == "" {
		f.Cure += ". Only if most voters are lost for good: restore a backup"
		return []Finding{f}
	}
	f.Cure += ". Only if most voters are lost for good: stop " + list(run) + ", type this on the machine of " + Plain(keeper.ID) +
		", and follow what it says"
	f.Type = []string{s.view.command("recover", keeper.Dir) + " --lost " + Quote(strings.Join(others, ","))}
	return []Finding{f}
}

// silence tells of members that do not answer, in a cell that works.
func (s *survey) silence() []Finding {
	if s.leaderID == "" || s.alone() {
		return nil
	}
	var all []Finding
	for _, m := range s.members {
		if m.Answers || m.distrusts() || s.wasSetBack(m.ID) {
			continue // addresses has told of those that distrust us, and lostDisks of the last
		}
		if m.cutOff {
			all = append(all, Finding{
				Kind: Silent, Text: fmt.Sprintf("%s answers here, but the cell leader %s has not heard from it for %s", Plain(m.ID), Plain(s.leaderID), span(m.silent)),
				Cure: fmt.Sprintf("see whether %s and %s reach each other: %s and %s", Plain(m.ID), Plain(s.leaderID), Plain(m.Addr), Plain(s.addrOf(s.leaderID))),
			})
			continue
		}
		f := Finding{Kind: Silent, Text: Plain(m.ID) + " is silent", Type: []string{s.view.command("replace", m.ID)}, last: true}
		if m.silent > 0 {
			f.Text += " for " + span(m.silent)
		}
		if m.err != nil && (late(m.err) || !down(m.err)) {
			f.Text += " (" + Plain(m.Addr) + ": " + cause(m.err) + ")"
		}
		if m.status != nil {
			f.Text = Plain(m.ID) + " has stopped"
			if m.status.Waits != "" {
				f.Text += ": " + Plain(m.status.Waits)
			}
		}
		f.Cure = "start " + s.places([]string{m.ID})
		if m.err != nil && late(m.err) {
			f.Cure = "see whether the machine of " + Plain(m.ID) + " runs and can be reached; if so, the process hangs: end it and start it again"
		}
		if w := s.witness(); w.votes && w.alone != "" && w.alone != m.ID {
			f.Text += "; " + Plain(w.alone) + " goes on alone, and only its disk has the newest writes"
		}
		f.Cure += ". If it ends again its log says why. Only if its disk is lost: start it with an empty directory, and type"
		if s.diskless() {
			f.Cure, f.Type = s.cureSilentReplica(m), nil
		} else if fresh, ok := s.waits(m.ID); ok {
			f.Text += "; a fresh " + freshText(fresh)
			f.Cure, f.last = "if its disk is only not mounted, mount it and start "+Plain(m.ID)+" again; if it is lost, let the fresh one take its place", false
		}
		all = append(all, f)
	}
	return all
}

// freshText says who waits and for how long yet.
func freshText(f chubby.FreshNode) string {
	text := Plain(f.ID) + " waits"
	if f.In > 0 {
		return text + ", takes over in " + span(f.In)
	}
	if f.Waits != "" {
		text += " for " + Plain(f.Waits)
	}
	return text
}

// freshNodes tells of nodes that wait to be taken in, but for those that silence has told of.
func (s *survey) freshNodes() []Finding {
	var all []Finding
	told := make(map[string]bool)
	for _, m := range s.members {
		if _, ok := s.waits(m.ID); ok && !m.Answers {
			told[m.ID] = true
		}
	}
	for _, n := range s.fresh {
		if told[n.ID] || s.leader != nil && s.answersAs(n.ID) && slices.ContainsFunc(s.leader.Fresh, func(f chubby.FreshNode) bool { return f.ID == n.ID }) {
			continue // the leader knows where it is
		}
		told[n.ID] = true
		f := Finding{Kind: Fresh, Text: Plain(n.ID) + " is in no cell yet", Cure: "see what the log of " + Plain(n.ID) + " says"}
		addresses, blocked := waitsForAddresses(&n)
		switch {
		case s.answersAs(n.ID):
			f.Text = "two nodes have the ID " + Plain(n.ID) + ": the member, and one that is in no cell yet"
			f.Cure = "stop the one that is in no cell, or give it an ID of its own"
		case n.Settings["JoinOnly"] == "true" && len(s.nodes) == 0:
			f.Text += ", and founds none, because JoinOnly is set"
			f.Cure = "mount the disk of " + Plain(n.ID) + ", if it is not mounted. If the disks of all members are lost, restore a backup. " +
				"Only if there was never a cell, start it without JoinOnly"
		case blocked:
			f.Text, f.Cure = f.Text+": "+addresses, cureReplicaAddress
		case n.Waits != "" && s.diskless():
			f.Text, f.Cure = f.Text+": "+Plain(n.Waits), "wait a few seconds. If it stays so, see that at least Expect replicas run, all with the same settings"
		case n.Waits != "":
			f.Text, f.Cure = f.Text+": "+Plain(n.Waits), "start what "+Plain(n.ID)+" waits for, at the address that it names. The rest happens by itself"
		}
		all = append(all, f)
	}
	if s.leader != nil {
		for _, n := range s.leader.Fresh {
			if at := s.addrOf(n.ID); !told[n.ID] && at != "" && s.answersAs(n.ID) {
				all = append(all, Finding{
					Kind: Fresh, Text: "two nodes have the ID " + Plain(n.ID) + ": one at " + Plain(at) + ", which is the member, and one at " + Plain(n.Addr),
					Cure: "stop the node at " + Plain(n.Addr) + ", or give it an ID of its own",
				})
			} else if !told[n.ID] {
				all = append(all, Finding{
					Kind: Fresh, Text: "a fresh " + freshText(n) + "; it came from " + Plain(n.Addr),
					Cure: "if it should be another member, give it an ID of its own; if " + Plain(n.ID) + " is to be replaced by it, stop the old one, and type",
					Type: []string{s.view.command("replace", n.ID)},
				})
			}
		}
	}
	return all
}

// unready tells of members that have yet to catch up, or to get their vote. Whoever replaces machines one after the other has to wait
// for that as well.
func (s *survey) unready() (all []Finding) {
	if s.leaderID == "" {
		return nil
	}
	var learn, want []string
	for _, m := range s.members {
		switch {
		case !m.Answers:
		case m.wantsVote:
			want = append(want, m.ID)
		case m.status != nil && !m.status.Ready:
			learn = append(learn, m.ID)
		}
	}
	if len(want) > 0 {
		all = append(all, Finding{
			Kind: Unready, Text: list(want) + verb(want, " waits for its vote", " wait for their votes"),
			Cure: "wait until " + list(want) + verb(want, " has its vote", " have their votes") + ", and stop no other member before that",
		})
	}
	if len(learn) > 0 {
		all = append(all, Finding{
			Kind: Unready, Text: list(learn) + verb(learn, " has", " have") + " yet to catch up with the cell",
			Cure: "wait until " + list(learn) + verb(learn, " is", " are") + " ready, and stop no other member before that",
		})
	}
	return all
}

// spares tells of numbers of voters that bear no failure, or no more than a smaller one.
func (s *survey) spares() []Finding {
	all, _ := s.voters()
	if s.leaderID == "" || all == 0 || all%2 == 1 && all > 1 || len(s.unready()) > 0 || all == 2 && s.leader != nil && s.leader.Witness.Set {
		return nil
	}
	if all == 1 {
		return []Finding{{
			Kind: Spare, Advice: true, Text: "there is one voter: the cell stands still without it, and is lost with its disk",
			Cure: "start two more nodes that join it",
		}}
	}
	var drop string // one that is silent, or else the last that does not lead
	alive := true
	for _, m := range s.members {
		if m.Voter && !m.Leader && (alive || !m.Answers) {
			drop, alive = m.ID, m.Answers
		}
	}
	return []Finding{{
		Kind: Spare, Advice: true, Text: number(all) + " voters bear no more failures than " + number(all-1) + " do",
		Cure: "start one more node that joins, or remove one", Type: []string{s.view.command("remove", drop)},
	}}
}

// unnamed tells whoever has not named the cell that commands look for another one.
func (s *survey) unnamed() []Finding {
	if !s.view.Unnamed || len(s.nodes) == 0 {
		return nil
	}
	return []Finding{{
		Kind: Unnamed, Advice: true, quiet: true, Text: "the cell is called " + Plain(s.name) + ", and no setting says so: other commands are refused",
		Cure: "name it", Type: []string{"export CHUBBY_CELL=" + Quote(s.name)},
	}}
}

// founders tells of members that would found a new, empty cell if the disks of all were lost.
func (s *survey) founders() []Finding {
	var ids []string
	for _, n := range s.nodes {
		if n.Dir != "" && n.Settings["JoinOnly"] == "false" {
			ids = append(ids, n.ID)
		}
	}
	if s.leaderID == "" || len(ids) == 0 {
		return nil
	}
	return []Finding{{
		Kind: Founders, Advice: true, quiet: true, Text: "if all disks are lost or not mounted, the next start founds a new, empty cell",
		Cure: "start " + list(ids) + " with JoinOnly from now on (CHUBBY_JOIN_ONLY=true): then they wait for their disks, or for a backup",
	}}
}
