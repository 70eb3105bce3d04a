package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
)

// simulate founds the cell under faults, and then causes four accidents. After each one the cell
// must heal.
func (s *podSet) simulate() {
	ctx, cancel := context.WithCancel(context.Background())
	var writer sync.WaitGroup
	rng, first := rand.New(rand.NewPCG(s.rng.Uint64(), 0)), s.pods[:s.founders:s.founders]
	writer.Go(func() { s.writeFiles(ctx, rng, first) })
	defer func() {
		cancel()
		writer.Wait()
		for _, p := range s.pods {
			s.stopPod(p)
		}
	}()
	s.foundCell()
	if !s.awaitHealed("founding") {
		return
	}
	for range 4 {
		a := accidents[s.rng.IntN(len(accidents))]
		s.logf("%s", a.name)
		s.tally[a.name]++
		a.cause(s)
		if !s.awaitHealed(a.name) {
			return
		}
	}
}

// foundCell starts the pods for the first time, together or one after the other. Meanwhile pods
// stop, one may lose its volume, and a node of another cell may take a pod's address.
func (s *podSet) foundCell() {
	if s.rng.IntN(3) == 0 {
		s.tally["ordered start"]++
		s.startPod(s.pods[0])
		s.sleep(10 * time.Second)
		if st := s.node(s.pods[0]).Status(); st.Ready || st.Waits == "" {
			s.errorf("the first pod alone is ready: %v, and waits for %q", st.Ready, st.Waits)
		}
	} else {
		s.tally["parallel start"]++
	}
	var stranger *chubby.Node
	lost := false
	for range 3 + s.rng.IntN(12) {
		p := s.pods[s.rng.IntN(s.founders)]
		switch s.rng.IntN(8) {
		default:
			s.startPod(p)
		case 0:
			s.stopPod(p)
		case 1:
			if !lost {
				s.logf("%s loses its volume", p.id)
				s.tally["volume lost while founding"]++
				lost = true
				s.stopPod(p)
				s.loseVolume(p)
				s.startPod(p)
			}
		case 2:
			if stranger == nil && s.node(p) == nil {
				s.tally["stranger while founding"]++
				stranger = s.startStranger(p)
				defer func() { s.stopStranger(stranger) }()
				s.sleep(3 * time.Second)
				s.stopStranger(stranger)
			}
		case 3:
			for _, q := range s.pods {
				s.startPod(q)
			}
		}
		s.sleep([]time.Duration{10 * time.Millisecond, 300 * time.Millisecond, 3 * time.Second}[s.rng.IntN(3)])
	}
}

// sleep lets a random time pass, at most d.
func (s *podSet) sleep(d time.Duration) { time.Sleep(upTo(s.rng, d)) }

// startStranger runs the only node of another cell with the same name, at the address of a pod that
// is down. The stranger has another ID than the pod: a node with the right ID and address that
// began a cell alone counts as recovered, and the others would join it.
func (s *podSet) startStranger(p *pod) *chubby.Node {
	s.logf("a stranger has the address of %s", p.id)
	n, err := chubby.Open(chubby.Options{
		ID:      "other",
		Cell:    "test",
		Listen:  s.hostName(p) + ":1",
		Network: s.net.Host(s.hostName(p)),
		Hooks:   &hook.Hooks{Disk: new(hook.Disk)},
	})
	if err != nil {
		s.errorf("a stranger at the address of %s: %v", p.id, err)
		return nil
	}
	return n
}

// stopStranger closes a node of another cell, and checks that no pod has joined it.
func (s *podSet) stopStranger(n *chubby.Node) {
	if n == nil || n.Status().Role == chubby.RoleStopped {
		return
	}
	if st := n.Status(); len(st.Members) != 1 {
		s.errorf("somebody joined the cell of a stranger: %+v", st.Members)
	}
	if err := n.Close(); err != nil {
		s.errorf("a stranger: %v", err)
	}
	s.logf("the stranger has gone")
}

// accident is an event that happens to a healthy cell. Afterwards the cell must heal by itself.
type accident struct {
	name  string
	cause func(*podSet)
}

var accidents = []accident{
	{"volume lost", func(s *podSet) {
		p := s.randomPod()
		s.stopPod(p)
		s.loseVolume(p)
	}},
	{"volume lost and back at once", func(s *podSet) {
		p := s.randomPod()
		s.stopPod(p)
		s.loseVolume(p)
		s.startPod(p)
		s.sleep(autoReplace / 2)
		s.stopPod(p)
		p.disk, p.oldDisk = p.oldDisk, nil
	}},
	{"old volume back", func(s *podSet) {
		p := s.randomPod()
		s.stopPod(p)
		s.loseVolume(p)
		if s.awaitHealed("volume lost") {
			s.stopPod(p)
			p.disk, p.oldDisk = p.oldDisk, nil
		}
	}},
	{"address of a stranger", func(s *podSet) {
		p := s.randomPod()
		s.stopPod(p)
		n := s.startStranger(p)
		s.sleep(autoReplace / 2)
		s.stopStranger(n)
	}},
	{"volume lost beside a stranger", func(s *podSet) {
		p, q := s.randomPod(), s.randomPod()
		if p == q {
			return
		}
		s.stopPod(p)
		s.loseVolume(p)
		s.stopPod(q)
		n := s.startStranger(q)
		s.startPod(p)
		s.sleep(autoReplace / 2)
		s.stopStranger(n)
	}},
	{"rolling restart", func(s *podSet) {
		for i := len(s.pods) - 1; i >= 0; i-- {
			s.stopPod(s.pods[i])
			s.sleep(5 * time.Second)
			s.startPod(s.pods[i])
			ctx, cancel := context.WithTimeout(context.Background(), healTime)
			if err := s.node(s.pods[i]).WaitReady(ctx); err != nil {
				s.errorf("%s, restarted: %v", s.pods[i].id, err)
			}
			cancel()
		}
	}},
	{"all restarted", func(s *podSet) {
		for _, i := range s.rng.Perm(len(s.pods)) {
			s.stopPod(s.pods[i])
		}
		s.sleep(time.Minute)
	}},
	{"all but one killed", func(s *podSet) {
		for _, i := range s.rng.Perm(len(s.pods))[1:] {
			s.stopPod(s.pods[i])
		}
		s.sleep(3 * autoReplace)
	}},
	{"new addresses", func(s *podSet) {
		for _, p := range s.pods {
			s.stopPod(p)
		}
		s.addressChanges++
	}},
	{"new addresses one by one", func(s *podSet) {
		for _, p := range s.pods {
			s.stopPod(p)
		}
		s.addressChanges++
		for _, i := range s.rng.Perm(len(s.pods)) {
			s.startPod(s.pods[i])
			s.sleep(5 * time.Second)
		}
	}},
	{"one more pod", func(s *podSet) {
		if len(s.pods) < 7 {
			s.pods = append(s.pods, &pod{id: "web-" + string(rune('0'+len(s.pods))), disk: new(hook.Disk)})
		}
	}},
	{"two pods of one name", func(s *podSet) {
		p := s.randomPod()
		s.stopPod(p)
		s.loseVolume(p)
		twin := &pod{id: p.id, disk: new(hook.Disk), duplicate: true}
		s.startPod(p)
		s.startPod(twin)
		time.Sleep(4 * autoReplace)
		before := s.describeMembers(p)
		time.Sleep(4 * autoReplace)
		if after := s.describeMembers(p); before != after {
			s.errorf("two pods of one name replace each other: members were %s, and are %s", before, after)
		}
		s.stopPod(twin)
	}},
}

func (s *podSet) randomPod() *pod { return s.pods[s.rng.IntN(len(s.pods))] }

// describeMembers returns the IDs and addresses of the members, as a pod other than p knows them.
func (s *podSet) describeMembers(p *pod) (text string) {
	for _, q := range s.pods {
		if n := s.node(q); q != p && n != nil {
			for _, m := range n.Status().Members {
				text += " " + m.ID + " at " + m.Addr
			}
			return text
		}
	}
	return text
}
