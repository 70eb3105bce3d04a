package environ

import (
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/base/fault"
)

type settings struct {
	name  string
	on    bool
	wait  time.Duration
	count int
	bytes int64
	list  []string
	addrs map[string]string
	color int
	place string
	some  int
}

func (s *settings) vars() []Var {
	return []Var{
		{Name: "X_NAME", Set: Text(&s.name)}, {Name: "X_ON", Set: Bool(&s.on)}, {Name: "X_WAIT", Set: Duration(&s.wait)}, {Name: "X_COUNT", Set: Number(&s.count)}, {Name: "X_BYTES", Set: Number(&s.bytes)},
		{Name: "X_LIST", Set: List(&s.list)}, {Name: "X_ADDRS", Set: Addrs(&s.addrs)}, {Name: "X_COLOR", Set: Word(&s.color, map[string]int{"red": 1, "blue": 2})},
		{Name: "X_PLACE", Set: Place(&s.place)}, {Name: "X_SOME", Set: Count(&s.some)},
	}
}

// The parser for environment variables converts their text into settings such as booleans,
// durations, byte sizes and lists, and ignores unrelated variables.
func TestReadParsesEachVariableType(t *testing.T) {
	for _, c := range []struct {
		env  string
		want settings
	}{
		{"X_NAME=a b", settings{name: "a b"}},
		{"X_NAME= a=b\n", settings{name: "a=b"}},
		{"X_NAME=", settings{}},
		{"X_COUNT= ", settings{}},
		{"X_SOME=3", settings{some: 3}},
		{"X_SOME=", settings{}},
		{"X_ON=true", settings{on: true}},
		{"X_ON=Yes", settings{on: true}},
		{"X_ON=0", settings{}},
		{"X_WAIT=1m30s", settings{wait: 90 * time.Second}},
		{"X_WAIT=-1s", settings{wait: -time.Second}},
		{"X_COUNT=-1", settings{count: -1}},
		{"X_BYTES=64MiB", settings{bytes: 64 << 20}},
		{"X_BYTES=64Mi", settings{bytes: 64 << 20}},
		{"X_BYTES=1 GiB", settings{bytes: 1 << 30}},
		{"X_BYTES=2KiB", settings{bytes: 2048}},
		{"X_BYTES=9223372036854775807", settings{bytes: 1<<63 - 1}},
		{"X_LIST=a:1, b:2,\n  c:3,", settings{list: []string{"a:1", "b:2", "c:3"}}},
		{"X_ADDRS=a=h:1, b = h:2,\n", settings{addrs: map[string]string{"a": "h:1", "b": "h:2"}}},
		{"X_ADDRS=h:1=h:1", settings{addrs: map[string]string{"h:1": "h:1"}}},
		{"X_COLOR=BLUE", settings{color: 2}},
		{"X_PLACE=/a \"b\"", settings{place: "/a \"b\""}},
		{"X_NAME=\"a\"", settings{name: "\"a\""}}, // an existing node's name may include quotes
		{"Y_OTHER=1", settings{}},
		{"X_MINE=1", settings{}}, // passed to Read below as a name to ignore
		// Kubernetes sets these variables for Services named x and x-web.
		{"X_SERVICE_HOST=10.0.0.1", settings{}},
		{"X_SERVICE_PORT=80", settings{}},
		{"X_SERVICE_PORT_HTTP_2=80", settings{}},
		{"X_PORT=tcp://10.0.0.1:80", settings{}},
		{"X_PORT_80_TCP=tcp://10.0.0.1:80", settings{}},
		{"X_PORT_80_TCP_ADDR=10.0.0.1", settings{}},
		{"X_PORT_53_UDP_PROTO=udp", settings{}},
		{"X_WEB_SERVICE_HOST=10.0.0.1", settings{}},
		{"X_WEB_PORT_80_TCP_PORT=80", settings{}},
	} {
		var got settings
		if err := Read([]string{"PATH=/bin", c.env, "=C:=C:\\"}, "X_", got.vars(), "X_MINE"); err != nil || !reflect.DeepEqual(got, c.want) {
			t.Errorf("%q: %+v, %v, want %+v", c.env, got, err, c.want)
		}
	}
}

// The error for an unknown or malformed environment variable names the variable and, where
// possible, suggests a fix.
func TestReadNamesBadVariableAndFix(t *testing.T) {
	for _, c := range []struct{ env, text string }{
		{"X_NAMES=a", "X_NAMES: there is no such setting; is it X_NAME?"},
		{"X_=a", "X_: there is no such setting"},
		{"X_UNKNOWN_SECRET=hunter2", "X_UNKNOWN_SECRET: there is no such setting"},
		{"X_ON=maybe", `X_ON: "maybe": use true or false`},
		{"X_WAIT=5", `X_WAIT: "5": use a time with its unit`},
		{"X_COUNT=1.5", "X_COUNT"},
		{"X_SOME=0", `X_SOME: "0": use a whole number of at least 1`},
		{"X_BYTES=64MB", "64MiB"},
		{"X_BYTES=9223372036854775807KiB", "X_BYTES"},
		{"X_BYTES=9000000000GiB", "X_BYTES"},
		{"X_ADDRS=a", "use id=host:port"},
		{"X_ADDRS==h:1", "use id=host:port"},
		{"X_ADDRS=a=h:1 b=h:2", "with commas"},
		{"X_ADDRS=a=h:1,a=h:2", "a is listed twice"},
		{"X_COLOR=green", "use one of blue, red"},
		{"X_PLACE=\"/data\"", `X_PLACE: "/data": leave the quotes out`},
		{"X_PLACE='/data'", "quotes"},
		{"X_LIST=\"a:1,b:2\"", "quotes"},
		{"X_ADDRS=\"a=h:1\"", "quotes"},
		{"X_NAME=$(POD)", "Kubernetes expands only variables that are defined earlier"},
		{"X_ADDRS=a=${HOST}:1", "systemd"},
	} {
		var got settings
		err := Read([]string{c.env, "X_BAD=1"}, "X_", got.vars())
		if !errors.Is(err, fault.ErrBadOptions) || !strings.Contains(err.Error(), c.text) || !strings.Contains(err.Error(), "X_BAD") {
			t.Errorf("%q: %v, want %q, and X_BAD too", c.env, err, c.text)
		}
		// The error must not include the value of an unknown variable, which may be a secret.
		if err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%v: what is not known may be secret", err)
		}
	}
}
