package rule

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

// Only an absolute path after "file:" names a file, and only the form of a URL decodes escapes.
func TestAddrFilePath(t *testing.T) {
	paths := map[string]string{
		"file:/run/peers": "/run/peers", "file:///run/peers": "/run/peers", "file:/a:b/[c]": "/a:b/[c]",
		"file:///a%20b": "/a b", "file:/a%20b": "/a%20b", "file:///100%": "/100%",
		"file:peers": "", "file://host/peers": "", "file:8900": "", "file:": "", "/run/peers": "", "web:8900": "",
	}
	if runtime.GOOS == "windows" {
		paths["file:///C:/peers"], paths[`file:C:\peers`], paths["file:C:peers"] = "C:/peers", `C:\peers`, ""
	}
	for entry, want := range paths {
		if got := AddrFilePath(entry); got != want {
			t.Errorf("%s: got %q, want %q", entry, got, want)
		}
	}
}

// With TCP, a relative path is refused, and a host that is called "file" is not.
func TestCheckEntryAsksForAbsolutePath(t *testing.T) {
	for _, entry := range []string{"file:./peers", "file:orders.peers", "file://run/peers", "file:~/peers"} {
		if err := AddrsAndFiles.CheckEntry(entry); !strings.Contains(fmt.Sprint(err), "absolute") {
			t.Errorf("%s: %v", entry, err)
		}
	}
	for _, entry := range []string{"file:8900", "file:https", "file:/a:b/peers"} {
		if err, tcpErr := AddrsAndFiles.CheckEntry(entry), CheckTCPEntry(entry); err != nil || tcpErr != nil {
			t.Errorf("%s: %v, %v", entry, err, tcpErr)
		}
	}
}

// The addresses of a program's own Network may look like files.
func TestOwnNetworkHasNoAddrFiles(t *testing.T) {
	for _, a := range []string{"file:/cell/a", "file:///cell/b", "file:cell/c"} {
		if s := AddrsOnly; s.IsFile(a) || s.CheckEntry(a) != nil || s.CheckOneNode(a) != nil || s.SharedName(a) != a {
			t.Errorf("%s is not treated as an address", a)
		}
	}
}
