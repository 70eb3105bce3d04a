package chubby_test

import (
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/chubbygo/chubby"
)

// Options show their settings and never their secret, however they are printed.
func TestOptionsHideTheSecret(t *testing.T) {
	secret := []byte("correct horse battery staple, and more")
	withKey := &tls.Config{Certificates: []tls.Certificate{{PrivateKey: secret}}}
	node := chubby.Options{Cell: "orders", Secret: secret, TLS: withKey, Limits: chubby.Limits{Depth: 9}}
	client := chubby.DialOptions{Cell: "orders", Secret: secret, TLS: withKey}
	forms := []string{"horse", fmt.Sprintf("%x", secret[:6]), "99 111 114", "0x63, 0x6f", base64.StdEncoding.EncodeToString(secret[:9])}

	for _, options := range []any{node, &node, client, &client} {
		var texts []string
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%d"} {
			texts = append(texts, fmt.Sprintf(verb, options), fmt.Sprintf(verb, struct{ Options any }{options}))
		}
		var text, json strings.Builder
		slog.New(slog.NewTextHandler(&text, nil)).Info("start", "options", options)
		slog.New(slog.NewJSONHandler(&json, nil)).Info("start", "options", options)
		for _, got := range append(texts, text.String(), json.String()) {
			if !strings.Contains(got, "orders") || !strings.Contains(got, "(hidden)") {
				t.Errorf("%T lacks its settings: %s", options, got)
			}
			for _, form := range forms {
				if strings.Contains(got, form) {
					t.Errorf("%T shows its secret: %s", options, got)
				}
			}
		}
	}
}
