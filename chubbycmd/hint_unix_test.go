//go:build unix

package chubbycmd

import (
	"context"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// The command in a hint names the same key when it is pasted into a shell, even if the key is unprintable.
func TestPastedHintNamesSameKey(t *testing.T) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip(err)
	}
	hints := make(map[string]string)
	synctest.Test(t, func(t *testing.T) {
		d := newDistantCell(t, time.Millisecond, time.Second)
		for _, key := range []string{"/a\u3000b", "/a\nb", "/it's\t1", "/it's", "/grün", "/gr\ufffdn"} {
			_, out := d.call("get KEY", func(ctx context.Context, c *invocation) error {
				c.args = []string{key}
				return findCommand("get").run(ctx, c)
			})
			_, hints[key], _ = strings.Cut(out, "create it with: ")
		}
	})
	for key, hint := range hints {
		words, err := exec.Command("bash", "-c", "printf '<%s>' "+hint).Output()
		if err != nil || !strings.Contains(string(words), "<"+key+">") {
			t.Errorf("the hint %q has the words %q and the error %v, want the key %q", hint, words, err, key)
		}
	}
}
