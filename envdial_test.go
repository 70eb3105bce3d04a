package chubby

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// Each field of DialOptions has a variable, but for those that no text can give.
func TestDialEnvSetsEveryField(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("s", 40)+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	o, err := loadDialEnv([]string{
		"CHUBBY_ADDRS= a:1, b:2 ", "CHUBBY_CELL=orders", "CHUBBY_SECRET_FILE=" + secret, "CHUBBY_INSECURE=true",
		"CHUBBY_MAX_RETRIES=3", "CHUBBY_CACHE_BYTES=1MiB", "CHUBBY_SESSION_LEASE=5s", "CHUBBY_GRACE_PERIOD=1m",
		"CHUBBY_JOIN=other:1", "CHUBBY_RELEASE_ON_CRASH=true",
	})
	if err != nil || !slices.Equal(o.Addrs, []string{"a:1", "b:2"}) || len(o.Secret) != 40 || o.MaxRetries != 3 {
		t.Fatalf("%v, %v", o, err)
	}
	v := reflect.ValueOf(o)
	for _, f := range reflect.VisibleFields(v.Type()) {
		if f.IsExported() && f.Name != "Network" && f.Name != "TLS" && v.FieldByIndex(f.Index).IsZero() {
			t.Errorf("%s is not set", f.Name)
		}
	}
}

func TestDialEnvFindsMembers(t *testing.T) {
	for _, tc := range []struct {
		env     []string
		addrs   []string
		refusal string
	}{
		{env: []string{"CHUBBY_ADDRS=", "CHUBBY_PEERS=b=b:1,a=a:1"}, addrs: []string{"a:1", "b:1"}},
		{env: []string{"CHUBBY_JOIN=orders:8900", "CHUBBY_EXPECT=3"}, addrs: []string{"orders:8900"}},
		{env: nil, refusal: "CHUBBY_ADDRS is not set"},
		{env: []string{"CHUBBY_ADDRES=a:1"}, refusal: "is it CHUBBY_ADDRS?"},
		{env: []string{"CHUBBY_ADDRS=a:1", "CHUBBY_MAX_RETRIES=many"}, refusal: "CHUBBY_MAX_RETRIES"},
	} {
		o, err := loadDialEnv(tc.env)
		if tc.refusal == "" {
			if err != nil || !slices.Equal(o.Addrs, tc.addrs) {
				t.Errorf("%q: %q, %v; want %q", tc.env, o.Addrs, err, tc.addrs)
			}
		} else if !errors.Is(err, ErrBadOptions) || !strings.Contains(err.Error(), tc.refusal) {
			t.Errorf("%q: %v, want ErrBadOptions with %q", tc.env, err, tc.refusal)
		}
	}
}
