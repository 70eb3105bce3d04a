package celltest

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbytest"
)

// noted gathers text for a search.
type noted struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (n *noted) Write(p []byte) (int, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.b.Write(p)
}

// TestCanary searches everything that a cell tells people (logs down to the smallest, errors,
// Status, Members) for what it must not tell: its secret and the contents of its files.
func TestCanary(t *testing.T) {
	t.Parallel()
	secret, contents := []byte("canary-of-the-secret-0123456789abcdef"), []byte("canary-of-the-contents")
	var out noted
	logger := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug - 4}))
	tell := func(values ...any) {
		for _, v := range values {
			fmt.Fprintf(&out, "%v %+v\n", v, v)
		}
	}
	inBubble(t, 3, func(t *testing.T, cell *chubbytest.Cell) {
		ctx := t.Context()
		lead := cell.Leader()
		var o chubby.DialOptions
		client := cell.DialWith(func(own *chubby.DialOptions) { own.Secret, own.Logger, o = secret, logger, *own })
		for _, c := range []*chubby.Client{lead.Client, client} {
			_, err := c.Set(ctx, "/file", contents)
			tell(err)
			_, err = c.Add(ctx, "/file", 1, 9)
			tell(err)
			_, err = c.CompareAndSwap(ctx, "/file", nil, contents)
			tell(err)
			_, err = c.Set(ctx, "/file", contents, chubby.IfValue(append(contents, '!')))
			tell(err)
			_, err = c.Set(ctx, "/file", bytes.Repeat(contents, 20_000))
			tell(err)
			_, err = c.Txn(ctx, chubby.Txn{Then: []chubby.Op{chubby.OpSet("/file", contents), chubby.OpDelete("/nothing")}})
			tell(err)
			l, err := c.Campaign(ctx, "/leader", contents)
			tell(err)
			if err == nil {
				tell(l.Sequencer(), l.Resign(ctx))
			}
			members, err := lead.Members(ctx)
			tell(members, err, lead.Status())
		}
		for _, change := range []func(*chubby.DialOptions){
			func(o *chubby.DialOptions) { o.Secret = append([]byte("x"), secret...) },
			func(o *chubby.DialOptions) { o.Secret = secret[:20] },
			func(o *chubby.DialOptions) { o.Cell = "other" },
		} {
			bad := o
			change(&bad)
			short, cancel := context.WithTimeout(ctx, time.Second)
			_, err := chubby.Dial(short, bad)
			cancel()
			if err == nil {
				t.Error("a bad client is in")
			}
			tell(err)
		}
		_, err := chubby.Open(chubby.Options{ID: "n9", Secret: secret[:20]})
		tell(err)
		i := cell.Index(lead)
		cell.Crash(i)
		tell(lead.Err(), lead.Status())
		cell.Leader()
		cell.Restart(i)
	}, func(o *chubby.Options) { o.Secret, o.Logger = secret, logger })
	text := out.b.String()
	if !strings.Contains(text, "n0") {
		t.Error("nothing was told")
	}
	for what, b := range map[string][]byte{"the secret": secret, "contents": contents} {
		b = b[:15] // a part is too much
		for form, s := range map[string]string{
			"text": string(b), "hexadecimal": hex.EncodeToString(b), "base64": base64.StdEncoding.EncodeToString(b),
			"numbers": strings.Trim(fmt.Sprint(b), "[]"),
		} {
			if i := strings.Index(text, s); i >= 0 {
				t.Errorf("%s as %s: %.300s", what, form, text[max(0, i-150):])
			}
		}
	}
}
