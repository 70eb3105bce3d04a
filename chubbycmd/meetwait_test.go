package chubbycmd

// What replicas without Join say while they wait for the mirror.

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var takeoverTime = regexp.MustCompile(`takes over in about (\w+)`)

// wantCountdown checks each second that the time in p's reason is about that until p is in a new cell.
func (m meeting) wantCountdown(p *pod, lost uint64) {
	m.t.Helper()
	var ends []time.Time
	untimed := 0
	for s := p.node().Status(); s.Epoch <= lost; s = p.node().Status() {
		if found := takeoverTime.FindStringSubmatch(s.Waits); found != nil {
			left, err := time.ParseDuration(found[1])
			m.must(err)
			ends = append(ends, time.Now().Add(left))
		} else if len(ends) > 0 {
			untimed++
		}
		time.Sleep(time.Second)
	}
	ends = ends[:max(len(ends)-2, 0)] // Another replica may have won just then, whose lease is new.
	if len(ends) == 0 || untimed > 2 || slices.ContainsFunc(ends, func(end time.Time) bool { return time.Since(end).Abs() > 4*time.Second }) {
		m.t.Errorf("the cell began at %v, and the reasons said %v; %d had no time", time.Now(), ends, untimed)
	}
}

// A replica that waits for the mirror's lease says for how much longer, and waiting is enough.
func TestWaitingReplicaCountsDown(t *testing.T) {
	withMeeting(t, "first start", func(m meeting) { m.wantCountdown(m.add(1, m.replica)[0], 0) })
	for _, size := range []int{1, 3} {
		withMeeting(t, fmt.Sprint("crash of ", size), func(m meeting) {
			m.begin(size, m.replica)
			time.Sleep(10 * time.Second)
			lost := m.pods[0].node().Status().Epoch
			m.crash(m.pods...)
			time.Sleep(2 * time.Second)
			for _, text := range []string{m.output(m.pods[0], "doctor"), m.pods[0].page("/")} {
				m.wantAdvice(text, "NOT FOUNDED", "wait, because a replica takes over in about")
			}
			m.wantViaMirror(exitNo, "status", "NOT FOUNDED", "takes over in about")
			m.wantCountdown(m.pods[0], lost)
			m.wantNoHarm()
			m.wantAdvice(m.output(m.pods[0], "doctor"), "previous cell was lost")
		})
	}
	withMeeting(t, "survivor", func(m meeting) {
		m.begin(3, m.replica)
		time.Sleep(10 * time.Second)
		lost := m.pods[0].node().Status().Epoch
		for _, p := range m.pods[1:] {
			m.halt(p, true)
		}
		m.discard(m.pods[1:]...)
		time.Sleep(15 * time.Second)
		m.wantAdvice(m.output(m.pods[0], "doctor"), "NO MAJORITY", "wait, because a replica takes over in about", "do not restart n1")
		m.wantViaMirror(exitNo, "status", "NO MAJORITY", "takes over in about")
		m.wantCountdown(m.pods[0], lost)
		m.wantNoHarm()
	})
}

// After a crash of all replicas in the rolling update that drops Join, giving Join back brings the cell back.
func TestDoctorAdvisesGivingJoinBack(t *testing.T) {
	withMeeting(t, "", func(m meeting) {
		m.begin(3, m.replicaWithJoin)
		m.restart(m.pods[0], m.replica)
		m.await(m.pods...)
		time.Sleep(20 * time.Second)
		all, _ := m.advice()
		if m.wantPhrases(all, "the values of Join differ"); strings.Contains(all, "Expect") {
			m.t.Errorf("during the rolling update, doctor says: %s", all)
		}
		m.locked(func() {
			if strings.Contains(m.log.String(), "Expect back") {
				m.t.Error("a replica has advised undoing a rolling update that works")
			}
		})
		for _, p := range m.pods {
			m.halt(p, true)
		}
		for _, p := range m.pods {
			m.restart(p, m.replica)
		}
		time.Sleep(time.Minute)
		r, _ := m.doctor()
		if !strings.HasPrefix(r.Next, "give the replicas their Join and Expect back") || strings.Contains(r.Next, "delete") {
			m.t.Errorf("the next step is: %s", r.Next)
		}
		began := time.Now()
		for _, p := range m.pods {
			m.restart(p, m.replicaWithJoin)
		}
		m.await(m.pods...)
		if took := time.Since(began); took > 10*time.Second {
			m.t.Errorf("the cell was back after %v", took)
		}
		m.restartEach(m.replica)
		m.wantNoHarm()
	})
}
