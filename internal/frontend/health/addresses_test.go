package health

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/internal/base/fault"
)

// If DNS does not respond, status and doctor blame DNS, and neither the machines nor their processes.
func TestAdviceBlamesSilentDNS(t *testing.T) {
	silent := fmt.Errorf("silent: %w: %w", fault.ErrSlowDNS, context.DeadlineExceeded)
	for _, members := range [][]int{{2}, {1, 2}, {0, 1, 2}} {
		f := healthy(3)
		f.lose(silent, time.Minute, members...)
		if len(members) > 1 {
			f.leaderless()
		}
		r := Evaluate(f.answers, f.view)
		for _, text := range []string{r.Text(), r.Advice()} {
			wantInOrder(t, text, "no response from DNS", "fix DNS")
			if strings.Contains(text, "hangs") {
				t.Errorf("members %v: the report blames a process:\n%s", members, text)
			}
		}
	}
}

// A proxy hangs up if its member is down, so the advice is to start that member, and not to use TLS.
func TestAdviceBlamesStoppedMemberBehindProxy(t *testing.T) {
	f := healthy(3)
	f.lose(io.EOF, time.Minute, 2)
	for i := range f.answers {
		f.answers[i].Addr = fmt.Sprint("proxy:900", i)
	}
	r := Evaluate(f.answers, f.view)
	if !strings.Contains(r.Next, "start web-2") || strings.Contains(r.Advice(), "secret") {
		t.Errorf("want advice to start web-2, and none on secrets:\n%s%s", r.Text(), r.Advice())
	}
}

// A hang-up that no stopped member explains still leads to the credentials.
func TestAdviceNamesSecretForUnexplainedHangUp(t *testing.T) {
	oneDown := healthy(3)
	oneDown.lose(io.EOF, time.Minute, 2)
	oneDown.answers[2].Addr = "proxy:9002"
	for name, answers := range map[string][]chubby.Probed{
		"no member responds":                 nil,
		"all members respond":                healthy(3).answers,
		"more hang-ups than stopped members": oneDown.answers,
	} {
		answers = append(answers, chubby.Probed{Addr: "other:8900", Err: io.EOF})
		if advice := Evaluate(answers, View{Now: now}).Advice(); !strings.Contains(advice, "--secret-file") {
			t.Errorf("%s: the advice does not name the secret:\n%s", name, advice)
		}
	}
}

// The next step leads to the address file for each form of its path, but not for a DNS name.
func TestAdviceTellsAddressFilesFromNames(t *testing.T) {
	for entry, want := range map[string]bool{
		"file:/etc/peers": true, "file:///C:/peers": true, `file:C:\my peers`: true, `file:\\host\share\peers`: true,
		"file": false, "profile": false,
	} {
		err := &net.DNSError{Name: entry, Err: "no address"}
		s := chubby.Status{ID: "web-0", Waits: "no leader: " + err.Error(), Settings: map[string]string{"Expect": "3"}}
		if next := Evaluate([]chubby.Probed{{Status: s}}, View{Now: now}).Next; strings.Contains(next, cureAddrFile) != want {
			t.Errorf("%s: the next step is %q", entry, next)
		}
	}
}

// The report recognizes the words in which a real node says that its address file is missing.
func TestAdviceLeadsToMissingAddressFile(t *testing.T) {
	node, err := chubby.Open(chubby.Options{
		Listen: "127.0.0.1:0", Join: []string{"file:" + filepath.Join(t.TempDir(), "peers")}, Expect: 3,
		Insecure: true, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		r := Evaluate([]chubby.Probed{{Status: node.Status()}}, View{Now: time.Now()})
		if strings.Contains(r.Next, cureAddrFile) {
			return
		}
		if time.Since(began) > time.Minute {
			t.Fatalf("the next step does not lead to the file:\n%s", r.Text())
		}
	}
}
