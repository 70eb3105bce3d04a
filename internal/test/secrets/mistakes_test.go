package secrets

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha512"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/chubbycmd"
	"github.com/chubbygo/chubby/chubbyhttp"
	"github.com/chubbygo/chubby/contrib/witness"
	"github.com/chubbygo/chubby/internal/test/ports"
	"github.com/chubbygo/chubby/internal/test/slow"
)

// mistake is a row of the sweep. In its texts, VALUE stands for a made-up credential. The file
// "value" contains that credential, and "secret", "cert" and "key" are usable files. DOWN is the
// address of a server that is down.
type mistake struct {
	kind     string // which credentials to try: a key of canaries
	env      string // variables, for LoadEnv, LoadDialEnv and each command
	flags    string // flags for each command
	settings string // the settings file
	command  string // one whole command line, instead of each command
	register string // the URL of a running pair's witness
}

var mistakes = []mistake{
	// The credential is in the place of its file's name.
	{kind: "secret", env: "CHUBBY_SECRET_FILE=VALUE"},
	{kind: "secret", env: `CHUBBY_SECRET_FILE="VALUE"`}, // docker's --env-file keeps the quotes
	{kind: "secret", env: "CHUBBY_SECRET_FILE=secret CHUBBY_SECOND_SECRET_FILE=VALUE"},
	{kind: "secret", flags: "--secret-file VALUE"},
	{kind: "secret", flags: "--secret-file secret --second-secret-file=VALUE"},
	{kind: "secret", settings: `{"secret_file": "VALUE"}`},
	{kind: "secret", settings: `{"secret_file": "secret", "second_secret_file": "VALUE"}`},
	{kind: "key", env: "CHUBBY_CA=cert CHUBBY_CERT=cert CHUBBY_KEY=VALUE"},
	{kind: "key", env: "CHUBBY_CA=VALUE CHUBBY_CERT=VALUE CHUBBY_KEY=VALUE"},
	{kind: "key", flags: "--ca cert --cert cert --key VALUE"},
	{kind: "key", settings: `{"ca": "cert", "cert": "cert", "key": "VALUE"}`},
	{kind: "token", env: "CHUBBY_WITNESS=kubernetes://ns/w?server=https://DOWN&ca-file=cert&token-file=VALUE"},

	// The secret is in a variable.
	{kind: "secret", env: "CHUBBY_SECRET=VALUE"},
	{kind: "secret", env: "CHUBBY_SECRET=VALUE CHUBBY_SECOND_SECRET=VALUE${X}"},
	{kind: "secret", env: `CHUBBY_SECRET="VALUE"`},

	// The setting does not exist, or is for something else.
	{kind: "secret", env: "CHUBBY_SECOND_SECRET=VALUE CHUBBY_SECRETFILE=VALUE"},
	{kind: "secret", env: "CHUBBY_KEY=VALUE"},
	{kind: "secret", flags: "--secret VALUE"},
	{kind: "secret", flags: "--secret=VALUE"},
	{kind: "secret", command: "--secret VALUE status"},
	{kind: "secret", command: "--secret=VALUE status"},
	{kind: "secret", settings: `{"secret": "VALUE"}`},

	// The settings file has a syntax error next to the credential.
	{kind: "secret", settings: `{"secret_file": VALUE}`},
	{kind: "secret", settings: `{"secret_file": "VALUE" "cell": "orders"}`},
	{kind: "key", settings: `{"key": "VALUE`},

	// Files are swapped.
	{kind: "file", flags: "--config value"},
	{kind: "file", env: "CHUBBY_CA=value CHUBBY_CERT=cert CHUBBY_KEY=key"},
	{kind: "file", env: "CHUBBY_CA=cert CHUBBY_CERT=value CHUBBY_KEY=cert"},
	{kind: "file", env: "CHUBBY_CA=cert CHUBBY_CERT=cert CHUBBY_KEY=value"},
	{kind: "file", env: "CHUBBY_SECRET_FILE=value"},
	{kind: "file", command: "serve value"},
	{kind: "file", command: "serve --dir value"},
	{kind: "file", command: "restore value --dir new --id n0"},
	{kind: "file", command: "backup value"},
	{kind: "file", command: "recover value"},

	// The witness's URL has a password.
	{kind: "password", env: "CHUBBY_WITNESS=s3://id:VALUE@bucket/w?endpoint=http://DOWN"},
	{kind: "password", env: "CHUBBY_WITNESS=s3://bucket/w?endpoint=http://id:VALUE@DOWN"},
	{kind: "password", env: "CHUBBY_WITNESS=s3://bucket/w?endpoint=http://DOWN&secret-key=VALUE"},
	{kind: "password", env: "CHUBBY_WITNESS=postgres://app:VALUE@DOWN/orders"},
	{kind: "password", env: "CHUBBY_WITNESS=app:VALUE@tcp(DOWN)/orders"},
	{kind: "token", env: "CHUBBY_WITNESS=kubernetes://ns/w?server=https://DOWN&ca-file=cert&token-file=secret&token=VALUE"},

	// The witness of a running pair is down, or refuses. The pair's own secrets are searched for too.
	{kind: "token", register: "s3://bucket/w?endpoint=http://DOWN", env: "AWS_SECRET_ACCESS_KEY=VALUE AWS_SESSION_TOKEN=VALUE"},
	{kind: "token", register: "s3://bucket/w?endpoint=REFUSER", env: "AWS_SECRET_ACCESS_KEY=VALUE AWS_SESSION_TOKEN=VALUE"},
	{kind: "token", register: "s3://bucket/w?endpoint=REFUSER", env: "AWS_ACCESS_KEY_ID=VALUE"},
	{kind: "token", register: "s3://bucket/w?endpoint=REFUSER", env: "AWS_SESSION_TOKEN=VALUE\n"},
	{kind: "token", register: "kubernetes://ns/w?server=https://DOWN&ca-file=cert&token-file=value"},
	{kind: "token", register: "kubernetes://ns/w?server=REFUSER&ca-file=refuser&token-file=value"},
	{kind: "token", register: "kubernetes://ns/w?server=REFUSER&ca-file=value&token-file=refuser"},
}

// canaries returns made-up credentials by kind, in the forms that usual tools give them.
func canaries() map[string]map[string]string {
	random, encode := sha512.Sum512([]byte("canary")), base64.StdEncoding.EncodeToString
	_, key := newKeyPair("canary")
	hexadecimal, slashed := hex.EncodeToString(random[:32]), encode(random[:15])+"/"+encode(random[15:48])[1:]
	return map[string]map[string]string{
		"secret": {
			"hex":         hexadecimal,
			"base64-32":   encode(random[:32]) + "\n",
			"base64-48":   slashed,
			"first-slash": "/" + slashed[1:],
			"base64url":   "x-_" + base64.RawURLEncoding.EncodeToString(random[:30]),
			"uuid":        fmt.Sprintf("%x-%x-%x-%x-%x", random[:4], random[4:6], random[6:8], random[8:10], random[10:16]),
			"symbols":     "k!" + hexadecimal[:12] + "$q" + hexadecimal[12:28],
		},
		"key":      {"pem": key, "one-line": strings.ReplaceAll(key, "\n", `\n`), "base64": encode([]byte(key))},
		"file":     {"secret": hexadecimal, "key": key, "json": `{"secret":"` + hexadecimal + `"}`},
		"password": {"plain": hexadecimal[:20], "slash": slashed[:40], "percent": hexadecimal[:20] + "%zz"},
		"token":    {"jwt": "eyJ0." + base64.RawURLEncoding.EncodeToString(random[:]) + ".c2ln"},
	}
}

// No mistake makes the library or a command print a credential. With -v, the test shows all that it has searched.
func TestMistakesPrintNoCredential(t *testing.T) {
	down := StartDownServer(t) // It is also CHUBBY_LISTEN, so that "chubby serve" exits even with usable settings.
	byKind := canaries()
	for _, m := range mistakes {
		for form, canary := range byKind[m.kind] {
			t.Run(strings.Join(strings.Fields(fmt.Sprint(m, " ", form)), " "), func(t *testing.T) {
				if form != "hex" && form != "pem" {
					slow.SkipUnlessEnabled(t)
				}
				isolate(t)
				out, err := os.Create("output")
				must(t, err)
				defer func(old *os.File) { os.Stderr = old; out.Close() }(os.Stderr)
				os.Stderr = out

				fill := strings.NewReplacer("VALUE", canary, "DOWN", down).Replace
				words := func(line string) (all []string) {
					for word := range strings.FieldsFuncSeq(line, func(r rune) bool { return r == ' ' }) {
						all = append(all, fill(word))
					}
					return all
				}
				cert, key := newKeyPair("usable")
				secret, settings := fmt.Sprintf("%x", sha512.Sum512_256([]byte("usable"))), "{}"
				if quoted, _ := json.Marshal(canary); m.settings != "" {
					settings = strings.ReplaceAll(m.settings, "VALUE", string(quoted[1:len(quoted)-1]))
				}
				for name, text := range map[string]string{"value": canary, "secret": secret, "cert": cert, "key": key, "settings": settings} {
					must(t, os.WriteFile(name, []byte(text), 0o600))
				}
				t.Setenv("CHUBBY_CONFIG", "settings")
				for _, v := range words("CHUBBY_ADDRS=DOWN CHUBBY_TIMEOUT=20ms CHUBBY_LOG_LEVEL=debug CHUBBY_LISTEN=DOWN" +
					" AWS_ENDPOINT_URL_S3=http://DOWN AWS_ACCESS_KEY_ID=fake AWS_SECRET_ACCESS_KEY=fake AWS_SESSION_TOKEN= " + m.env) {
					name, value, _ := strings.Cut(v, "=")
					t.Setenv(name, value)
				}
				run := func(line string) { chubbycmd.Main(words(line), strings.NewReader(""), out, out) }

				switch {
				case m.register != "":
					runPair(t, out, openWitness(t, fill(m.register)), secret, canary, run)
				case m.command != "":
					run(m.command)
				default:
					o, err := chubby.LoadEnv()
					d, dialErr := chubby.LoadDialEnv()
					Print(out, o, &o, err, d, &d, dialErr)
					for _, command := range []string{"serve", "config", "config --json", "status", "doctor", "doctor --json", "get /k"} {
						run(command + " " + m.flags)
					}
				}
				text, err := os.ReadFile("output")
				if err != nil || len(text) == 0 {
					t.Fatalf("there is no output: %v", err)
				}
				for _, credential := range []string{canary, secret, key} {
					CheckAbsent(t, text, credential)
				}
				if testing.Verbose() {
					t.Logf("%s", text)
				}
			})
		}
	}
}

// openWitness opens a register. REFUSER becomes a server that refuses every request, and
// repeats its headers outside the error's message, as S3 does for a wrong signature.
func openWitness(t *testing.T, address string) chubby.Witness {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprintf(w, "<Error><Code>Refused</Code><Message>no</Message><CanonicalRequest>%v</CanonicalRequest></Error>", r.Header)
	}))
	if strings.HasPrefix(address, "s3:") {
		server.Start()
	} else {
		server.StartTLS()
		must(t, os.WriteFile("refuser", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	}
	t.Cleanup(server.Close)
	w, err := witness.Open(strings.ReplaceAll(address, "REFUSER", url.QueryEscape(server.URL)))
	must(t, err)
	return w
}

const witnessMark = "(end of the witness's error)"

// markedWitness marks its errors, so that a test can find them in a log although their texts vary.
type markedWitness struct{ chubby.Witness }

func (w markedWitness) Load(ctx context.Context) ([]byte, string, error) {
	value, version, err := w.Witness.Load(ctx)
	if err != nil {
		err = fmt.Errorf("%w %s", err, witnessMark)
	}
	return value, version, err
}

// runPair runs two nodes until one has logged the witness's error, and prints all that they show.
func runPair(t *testing.T, out io.Writer, w chubby.Witness, secret, second string, run func(string)) {
	addrs, err := ports.FreeAddrs(2)
	must(t, err)
	peers := map[string]string{"a": addrs[0], "b": addrs[1]}
	var nodes []*chubby.Node
	for id, addr := range peers {
		o := chubby.Options{
			ID: id, Dir: id, Listen: addr, Peers: peers, Witness: markedWitness{w}, Secret: []byte(secret), SecondSecret: []byte(second),
			Logger: slog.New(slog.NewJSONHandler(out, &slog.HandlerOptions{Level: slog.LevelDebug})),
		}
		n, err := chubby.Open(o)
		must(t, err)
		defer n.Close()
		nodes = append(nodes, n)
		Print(out, o)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for log := []byte{}; !bytes.Contains(log, []byte(witnessMark)); log, _ = os.ReadFile("output") {
		must(t, ctx.Err())
		time.Sleep(20 * time.Millisecond)
	}
	_, _, failure := w.Load(ctx)
	for _, command := range []string{"status", "doctor --json"} {
		run(command + " --timeout 2s --secret-file secret --addrs " + peers["a"] + "," + peers["b"])
	}
	for _, n := range nodes {
		Print(out, w, failure, n.Status())
		for _, page := range []string{"", "?html", "status.json", "metrics", "readyz", "livez"} {
			request, response := httptest.NewRequest("GET", "/chubby/"+page, nil), httptest.NewRecorder()
			if page == "?html" {
				request.Header.Set("Accept", "text/html")
			}
			chubbyhttp.Handler("/chubby", n).ServeHTTP(response, request)
			fmt.Fprintf(out, "GET /chubby/%s: %d %s\n", page, response.Code, response.Body)
		}
	}
}

func newKeyPair(seed string) (cert, key string) {
	sum := sha512.Sum512_256([]byte(seed))
	private := ed25519.NewKeyFromSeed(sum[:])
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"n0"}, NotAfter: time.Now().Add(time.Hour)}
	certBytes, _ := x509.CreateCertificate(nil, template, template, private.Public(), private)
	keyBytes, _ := x509.MarshalPKCS8PrivateKey(private)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certBytes})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyBytes}))
}

// isolate gives the test an empty working directory, and hides the user's own settings.
func isolate(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "CHUBBY_") || strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "") // restores the variable after the test
			must(t, os.Unsetenv(name))
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
