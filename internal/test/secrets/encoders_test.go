package secrets

import (
	"bytes"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"log/slog"
	"testing"

	"github.com/chubbygo/chubby"
)

const encodedSecret = "kq3Zr8vX1mN5bT7yW0cE2hJ4uL6pA9sD"

// Encoders and loggers show the other settings, but not the secrets, of options inside a program's own configuration.
func TestEncodersHideSecrets(t *testing.T) {
	secret := []byte(encodedSecret)
	for _, options := range []any{
		chubby.Options{Cell: "orders", Secret: secret, SecondSecret: secret},
		chubby.DialOptions{Cell: "orders", Secret: secret, SecondSecret: secret},
	} {
		config := struct{ Chubby any }{options}
		var encoded, logged bytes.Buffer
		must(t, json.NewEncoder(&encoded).Encode(config))
		slog.New(slog.NewJSONHandler(&logged, nil)).Info("starting", "config", config)
		for _, text := range [][]byte{encoded.Bytes(), logged.Bytes()} {
			CheckAbsent(t, text, encodedSecret)
			if !bytes.Contains(text, []byte("orders")) || !bytes.Contains(text, []byte("(hidden)")) {
				t.Errorf("the settings are missing in %s", text)
			}
		}
	}
	text, err := xml.Marshal(chubby.Secret(secret)) // like most encoders, it calls MarshalText
	must(t, err)
	CheckAbsent(t, text, encodedSecret)
}

// Options never lose their secret silently on a round trip through JSON, and a program can still decode and format the secret.
func TestSecretStaysUsableAsBytes(t *testing.T) {
	roundTrip := func(value any) (back chubby.Options, err error) {
		text, err := json.Marshal(value)
		must(t, err)
		err = json.Unmarshal(text, &back)
		return back, err
	}
	if back, err := roundTrip(chubby.Options{Secret: []byte(encodedSecret)}); err == nil {
		t.Errorf("the hidden secret was decoded as %q", []byte(back.Secret))
	}
	if back, err := roundTrip(chubby.Options{}); err != nil || back.Secret != nil {
		t.Errorf("no secret was decoded as %q, with %v", []byte(back.Secret), err)
	}
	back, err := roundTrip(map[string][]byte{"Secret": []byte(encodedSecret)})
	if got := fmt.Sprintf("key:%s", back.Secret); err != nil || got != "key:"+encodedSecret {
		t.Errorf("got %q and %v, want the secret", got, err)
	}
}
