package sim

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/hook"
)

// simulate founds the cell in a bad hour, and then has one accident after the other happen to it. After each, all is well again.
func (s *set) simulate() {
	ctx, cancel := context.WithCancel(context.Background())
	var writer sync.WaitGroup
	rng, first := rand.New(rand.NewPCG(s.rng.Uint64(), 0)), s.pods[:s.first:s.first]
	writer.Go(func() { s.write(ctx, rng, first) })
	defer func() {
		cancel()
		writer.Wait()
		for _, p := range s.pods {
			s.down(p)
		}
	}()
	s.found()
	if !s.settle("founding") {
		return
	}
	for range 4 {
		a := accidents[s.rng.IntN(len(accidents))]
		s.note("%s", a.name)
		s.tally[a.name]++
		a.happens(s)
		if !s.settle(a.name) {
			return
		}
	}
}

// found starts the pods for the first time, together or one after the other, while they stop, lose a volume, get it back, or find a
// stranger at the address of another.
func (s *set) found() {
	if s.rng.IntN(3) == 0 {
		s.tally["ordered start"]++
		s.up(s.pods[0])
		s.sleep(10 * time.Second)
		if st := s.node(s.pods[0]).Status(); st.Ready || st.Waits == "" {
			s.wrong("the first pod alone is ready: %v, and waits for %q", st.Ready, st.Waits)
		}
	} else {
		s.tally["parallel start"]++
	}
	var stranger *chubby.Node
	lost := false
	for range 3 + s.rng.IntN(12) {
		p := s.pods[s.rng.IntN(s.first)]
		switch s.rng.IntN(8) {
		default:
			s.up(p)
		case 0:
			s.down(p)
		case 1:
			if !lost {
				s.note("%s loses its volume", p.id)
				s.tally["volume lost while founding"]++
				lost = true
				s.down(p)
				s.lose(p)
				s.up(p)
			}
		case 2:
			if stranger == nil && s.node(p) == nil {
				s.tally["stranger while founding"]++
				stranger = s.stranger(p)
				defer func() { s.dismiss(stranger) }()
				s.sleep(3 * time.Second)
				s.dismiss(stranger)
			}
		case 3:
			for _, q := range s.pods {
				s.up(q)
			}
		}
		s.sleep([]time.Duration{10 * time.Millisecond, 300 * time.Millisecond, 3 * time.Second}[s.rng.IntN(3)])
	}
}

// sleep passes a time up to d.
func (s *set) sleep(d time.Duration) { time.Sleep(upTo(s.rng, d)) }

// stranger is the only node of another cell with the same name, at the address of a pod that is down. Its ID is another one: a node
// that has the right ID at the right address and began a cell alone is one that was recovered, and is to be joined.
func (s *set) stranger(p *pod) *chubby.Node {
	s.note("a stranger has the address of %s", p.id)
	n, err := chubby.Open(chubby.Options{ID: "other", Cell: "test", Listen: s.host(p) + ":1", Network: s.net.Host(s.host(p)), Hooks: &hook.Hooks{Disk: new(hook.Disk)}})
	if err != nil {
		s.wrong("a stranger at the address of %s: %v", p.id, err)
		return nil
	}
	return n
}

// dismiss ends a stranger, with whom nobody may have had to do.
func (s *set) dismiss(n *chubby.Node) {
	if n == nil || n.Status().Role == chubby.RoleStopped {
		return
	}
	if st := n.Status(); len(st.Members) != 1 {
		s.wrong("somebody joined the cell of a stranger: %+v", st.Members)
	}
	if err := n.Close(); err != nil {
		s.wrong("a stranger: %v", err)
	}
	s.note("the stranger has gone")
}

// accident is what happens to a cell that is well. It ends in a state from which the cell must heal alone.
type accident struct {
	name    string
	happens func(*set)
}

var accidents = []accident{
	{"volume lost", func(s *set) {
		p := s.any()
		s.down(p)
		s.lose(p)
	}},
	{"volume lost and back at once", func(s *set) {
		p := s.any()
		s.down(p)
		s.lose(p)
		s.up(p)
		s.sleep(autoReplace / 2)
		s.down(p)
		p.disk, p.shelf = p.shelf, nil
	}},
	{"old volume back", func(s *set) {
		p := s.any()
		s.down(p)
		s.lose(p)
		if s.settle("volume lost") {
			s.down(p)
			p.disk, p.shelf = p.shelf, nil
		}
	}},
	{"address of a stranger", func(s *set) {
		p := s.any()
		s.down(p)
		n := s.stranger(p)
		s.sleep(autoReplace / 2)
		s.dismiss(n)
	}},
	{"volume lost beside a stranger", func(s *set) {
		p, q := s.any(), s.any()
		if p == q {
			return
		}
		s.down(p)
		s.lose(p)
		s.down(q)
		n := s.stranger(q)
		s.up(p)
		s.sleep(autoReplace / 2)
		s.dismiss(n)
	}},
	{"rolling restart", func(s *set) {
		for i := len(s.pods) - 1; i >= 0; i-- {
			s.down(s.pods[i])
			s.sleep(5 * time.Second)
			s.up(s.pods[i])
			ctx, cancel := context.WithTimeout(context.Background(), healTime)
			if err := s.node(s.pods[i]).WaitReady(ctx); err != nil {
				s.wrong("%s, restarted: %v", s.pods[i].id, err)
			}
			cancel()
		}
	}},
	{"all restarted", func(s *set) {
		for _, i := range s.rng.Perm(len(s.pods)) {
			s.down(s.pods[i])
		}
		s.sleep(time.Minute)
	}},
	{"all but one killed", func(s *set) {
		for _, i := range s.rng.Perm(len(s.pods))[1:] {
			s.down(s.pods[i])
		}
		s.sleep(3 * autoReplace)
	}},
	{"new addresses", func(s *set) {
		for _, p := range s.pods {
			s.down(p)
		}
		s.moved++
	}},
	{"new addresses one by one", func(s *set) {
		for _, p := range s.pods {
			s.down(p)
		}
		s.moved++
		for _, i := range s.rng.Perm(len(s.pods)) {
			s.up(s.pods[i])
			s.sleep(5 * time.Second)
		}
	}},
	{"one more pod", func(s *set) {
		if len(s.pods) < 7 {
			s.pods = append(s.pods, &pod{id: "web-" + string(rune('0'+len(s.pods))), disk: new(hook.Disk)})
		}
	}},
	{"two pods of one name", func(s *set) {
		p := s.any()
		s.down(p)
		s.lose(p)
		twin := &pod{id: p.id, disk: new(hook.Disk), beside: true}
		s.up(p)
		s.up(twin)
		time.Sleep(4 * autoReplace)
		before := s.members(p)
		time.Sleep(4 * autoReplace)
		if after := s.members(p); before != after {
			s.wrong("two pods of one name replace each other: members were %s, and are %s", before, after)
		}
		s.down(twin)
	}},
}

func (s *set) any() *pod { return s.pods[s.rng.IntN(len(s.pods))] }

// members says who the members are and where, by another pod than p.
func (s *set) members(p *pod) (text string) {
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
