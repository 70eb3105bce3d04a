package elections_test

import (
	"regexp"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbyhttp"
)

// A node's status web page shows which replica leads the application, even when a different replica
// is the Raft leader.
func TestStatusPageHighlightsApplicationLeader(t *testing.T) {
	run(t, "", 3, withDir, func(s *stage) {
		raftLeader := s.Cell.Index(s.Cell.Leader())
		for i := range 3 {
			s.on((raftLeader+1+i)%3, healthy, ordered(0))
		}
		s.begin()
		node, leader := s.Cell.Node(raftLeader), s.Leader()
		card := `<bdi>` + leader + `</bdi> <span>leads</span> <bdi class="path">` + path + `</bdi>`
		page := fetch(chubbyhttp.Handler("", node), "/", "text/html")
		s.wantText(page, card, "1 held, 2 waiting", "2 stand by", "Raft leader for", "!follows the leader")
		stars := regexp.MustCompile(`href="#lead"/></svg>(n\d)`).FindAllStringSubmatch(page, -1)
		if len(stars) != 1 || stars[0][1] != leader {
			s.Errorf("the members with a star are %q, want only %s", stars, leader)
		}
		s.wantText(fetch(chubbyhttp.Handler("", node), "/?q=unrelated", "text/html"), card)

		// The page omits the election when HideNames or access control hides key names.
		s.wantText(fetch(chubbyhttp.Pages{HideNames: true}.Handler("", node), "/", "text/html"), "!"+path, "!<b>leads")
		s.restrictReading()
		s.wantText(fetch(chubbyhttp.Handler("", node), "/", "text/html"), "!"+path, "!<b>leads")
	})
}

// restrictReading sets an access control list under which only the nodes and the remote clients of
// the test may read anything.
func (s *stage) restrictReading() {
	node := s.Cell.Node(0)
	s.Must(errOf(node.SetACL(s.Context(), "/", chubby.ACLNames{Read: "ops", Write: "ops", ChangeACL: "ops"})))
	s.Must(errOf(node.Set(s.Context(), "/acl/ops", []byte("n0\nn1\nn2\nclient\n"))))
	time.Sleep(2 * time.Second) // the page reuses its list of locks for a second
}
