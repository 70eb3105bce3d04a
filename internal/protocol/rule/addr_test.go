package rule

import (
	"strings"
	"testing"
)

// The error for a malformed network address names the mistake, such as a URL prefix or a missing
// port.
func TestAddressErrorsNameTheCause(t *testing.T) {
	for _, c := range []struct {
		addr, cause string
		onlyTCP     bool
	}{
		{addr: "web-0:8900"},
		{addr: "[fd00::1]:8900"},
		{addr: ":0"},
		{addr: "web-0:https"},
		{addr: "http://127.0.0.1:2379", cause: "URL: leave out http://"},
		{addr: "a:1 b:2", cause: "blank"},
		{addr: "a :1", cause: "blank"},
		{addr: "a:1;b:2", cause: "semicolon"},
		{addr: "a:1,b:2", cause: "comma"},
		{addr: "a:1:2", cause: "more than one colon"},
		{addr: "fd00::1:8900", cause: "IPv6"},
		{addr: "web-0", cause: "missing port"},
		{addr: "web-0:", cause: "port is missing"},
		{addr: "https://web-0", cause: "URL", onlyTCP: true},
		{addr: "a:1 # first", cause: "comment", onlyTCP: true},
		{addr: `"a:1"`, cause: "quotes", onlyTCP: true},
		{addr: "a:89000", cause: `port "89000"`, onlyTCP: true},
		{addr: "a:8900/", cause: `port "8900/"`, onlyTCP: true},
	} {
		err := CheckTCPAddr(c.addr)
		if (err == nil) != (c.cause == "") || err != nil && !strings.Contains(err.Error(), c.cause) {
			t.Errorf("CheckTCPAddr(%q): %v, want %q", c.addr, err, c.cause)
		}
		if err := CheckAddr(c.addr); (err == nil) != (c.cause == "" || c.onlyTCP) {
			t.Errorf("CheckAddr(%q): %v", c.addr, err)
		}
	}
}
