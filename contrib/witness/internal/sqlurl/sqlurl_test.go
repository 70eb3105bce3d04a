package sqlurl

import (
	"cmp"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"net/url"
	"strings"
	"testing"
)

// secret is a part of each password.
const secret = "Zq7"

// quotingDriver fails with its connection string. internal/test/databases has the real drivers.
type quotingDriver struct{}

func (quotingDriver) Open(source string) (driver.Conn, error) {
	return nil, fmt.Errorf("cannot parse %s", source)
}

func init() {
	sql.Register("pgx/v5", quotingDriver{})
	sql.Register("mysql", quotingDriver{})
}

// connect returns the connection string that the driver gets for a URL, or the error of Parse. It fails if a
// text that a program could log has the secret.
func connect(t *testing.T, text string) (source string, err error) {
	t.Helper()
	s, err := Parse(text)
	logged := fmt.Sprintf("%v %#v %+v %#v", err, err, s, s)
	if err == nil {
		db, _ := s.Open()
		defer db.Close()
		failure := db.Ping()
		source = strings.TrimPrefix(failure.Error(), "cannot parse ")
		logged += fmt.Sprintf("%v %#[1]v", s.Hide(failure))
	}
	if strings.Contains(logged, secret) {
		t.Errorf("%q: the password is in %s", text, logged)
	}
	return source, err
}

// A URL as people type it reaches the driver with the right password, or gets an error that names the cause.
func TestTypedURLWorksOrNamesCause(t *testing.T) {
	for text, want := range map[string]string{
		"postgres://app:Zq7@db/shop#orders":                        "postgres://app:Zq7@db/shop?",
		"postgresql://app:Zq7@db:6432/shop#orders":                 "postgres://app:Zq7@db:6432/shop?",
		"Postgres://app:Zq7@[::1]:5432/shop#orders":                "postgres://app:Zq7@[::1]:5432/shop?",
		"postgres://app:Zq7@db/shop\r\n#orders":                    "postgres://app:Zq7@db/shop?",
		"postgres://app:1#Zq7@db/shop#orders":                      "app:1%23Zq7@db/",
		"postgres://app:1@Zq7@db/shop#orders":                      "app:1%40Zq7@db/",
		"postgres://app:1 Zq7@db/shop#orders":                      "app:1%20Zq7@db/",
		"postgres://app:[^Zq7:+@db/shop#orders":                    "app:%5B%5EZq7%3A+@db/",
		"postgres://app:%25%2FZq7@db/shop#orders":                  "app:%25%2FZq7@db/",
		"postgres://app@server:Zq7@db/shop#orders":                 "//app%40server:Zq7@db/",
		"postgres://db/shop?user=app&password=Zq7%26#orders":       "app:Zq7&@db/",
		"postgres://db/shop?sslpassword=Zq7%20,#orders":            "sslpassword=Zq7%20,",
		"postgres:///shop?host=/run/postgresql#orders":             "postgres:///shop?connect_timeout=10&default_query_exec_mode=exec&host=%2Frun%2Fpostgresql",
		"postgres://db#orders":                                     "postgres://db/?",
		"postgres://a:1,b:2/shop#orders":                           "a:1,b:2/shop?connect_timeout=2&default_query_exec_mode=exec&target_session_attrs=read-write",
		"postgres://db/shop?pgbouncer=true&pool_max_conns=9#a":     "shop?connect_timeout=10&default_query_exec_mode=exec",
		"postgres://db/shop?search_path=x&target=1#a":              "mode=exec&target=1",
		"postgres://db/shop?options=-c+search_path%3Dx#a":          "options=-c%20search_path%3Dx",
		"mysql://app:1#@ Zq7%2F@db/shop#orders":                    "app:1#@ Zq7/@tcp(db)/shop?autocommit=1&tls=preferred",
		"mariadb://app:Zq7@tcp(db:3306)/shop#orders":               "app:Zq7@tcp(db:3306)/shop?",
		"mysql://db/shop?user=app&Password=Zq7#orders":             "app:Zq7@tcp(db)/shop?autocommit=1&tls=preferred",
		"mysql://app@localhost/shop?socket=/run/s&strict=1#orders": "app:@unix(/run/s)/shop?autocommit=1&tls=preferred",
		"mysql://db/shop?autocommit=0&charset=utf8mb4,utf8#orders": "?autocommit=1&charset=utf8mb4,utf8&",

		"postgres://app:Zq7@db/shop":                        "add the mirror's name",
		"postgres://app:Zq7@db/shop#":                       "add the mirror's name",
		"postgres://app:1#Zq7@db/shop":                      "add the mirror's name",
		"postgres://app:Zq7@db/shop#Orders":                 "small letters",
		"postgres://app:Zq7@db/shop#orders?sslmode=require": "at the end",
		"postgres://app:Zq7@db/shop#orders#orders":          "a second #",
		"postgres://db/shop?password=1#Zq7#orders":          "# as %23",
		"postgres://app:1/Zq7@db/shop#orders":               "/ as %2F",
		"postgres://app:1?Zq7@db/shop#orders":               "? as %3F",
		"postgres://app:1@Zq7/2@db/shop#orders":             "/ as %2F",
		"postgres://db?password=1@Zq7#orders":               "@ as %40",
		"postgres://app:%Zq7@db/shop#orders":                "% as %25",
		"postgres://db/shop?password=%Zq7#orders":           "% as %25",
		"postgres://db/shop?password=1&Zq7#orders":          "& as %26",
		"postgres://db/shop?a=b?sslmode=require#orders":     "with & between two",
		"postgres://app:Zq7db:5432/shop#orders":             "USER:PASSWORD@HOST",
		"mysql://app:Zq7:db:3306/shop#orders":               "USER:PASSWORD@HOST",
		"postgres://app%3AZq7@db/shop#orders":               "not as %3A",
		"postgres://db/shop?user=app password=Zq7#orders":   "with & between two",
		"postgres://db/shop?pool=5,sslmode=require#orders":  "with & between two",
		"postgres://app:Zq7/shop#orders":                    "the host, the port or the database",
		"postgres://db/shop&password=Zq7#orders":            "DATABASE?SETTING=VALUE",
		`postgres://app:Zq7@db/shop"#orders`:                "without quotes",
		"mysql://app:Zq7@db#orders":                         "name a host and a database",
	} {
		source, err := connect(t, text)
		if got := cmp.Or(source, fmt.Sprint(err)); !strings.Contains(got, want) {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

// Each way to ask for TLS gives a mode that is at least as safe, or an error before any connection.
func TestTLSIsNeverWeakerThanURL(t *testing.T) {
	const refused = "refused"
	for settings, want := range map[string]struct{ postgres, mysql string }{
		"":                                      {"", "preferred"},
		"sslmode=disable":                       {"disable", "false"},
		"sslmode=prefer":                        {"prefer", "preferred"},
		"sslmode=require":                       {"require", "skip-verify"},
		"sslmode=no-verify":                     {"require", "skip-verify"},
		"sslmode=verify-ca":                     {"verify-ca", "true"},
		"sslmode=verify-full":                   {"verify-full", "true"},
		"ssl-mode=REQUIRED":                     {"require", "skip-verify"},
		"ssl_mode=VERIFY_CA":                    {"verify-ca", "true"},
		"sslMode=VERIFY_IDENTITY":               {"verify-full", "true"},
		"sslaccept=strict":                      {"verify-full", "true"},
		"sslaccept=accept_invalid_certs":        {"require", "skip-verify"},
		"ssl=true":                              {"require", "true"},
		`ssl={"rejectUnauthorized":true}`:       {"verify-full", "true"},
		"useSSL=true":                           {"require", "skip-verify"},
		"tls=true":                              {"verify-full", "true"},
		"tls=false&ssl-mode=REQUIRED":           {"require", "skip-verify"},
		"tls=preferred&sslaccept=strict":        {"verify-full", "true"},
		"sslmode=disable&sslmode=verify-full":   {"verify-full", "true"},
		"sslmode=verify-full&ssl=true":          {"verify-full", "true"},
		"tls=mine&ssl-mode=REQUIRED":            {refused, "mine"},
		"sslmode=verify-ca&sslrootcert=/ca":     {"verify-ca", refused},
		"sslmode=pqgo-mine":                     {"pqgo-mine", refused},
		"ssl-mode=VERIFY_CA&ssl-ca=/ca":         {refused, refused},
		"sslmode=requir":                        {refused, refused},
		"sslmode=":                              {refused, refused},
		"useSSL=true&verifyServerCertificate=1": {refused, refused},
		"sslmode=verify-full&sslcrl=/crl":       {refused, refused},
	} {
		for _, c := range []struct{ scheme, setting, want, advice string }{
			{"postgres", "sslmode", want.postgres, "sslrootcert=FILE"}, {"mysql", "tls", want.mysql, "tls=NAME"},
		} {
			source, err := connect(t, c.scheme+"://app:Zq7@db/shop?"+settings+"#orders")
			_, query, _ := strings.Cut(source, "?")
			values, _ := url.ParseQuery(query)
			got := values.Get(c.setting)
			if err != nil && strings.Contains(err.Error(), c.advice) {
				got = refused
			}
			if got != c.want {
				t.Errorf("%s with %q: got %q and %v, want %q", c.scheme, settings, got, err, c.want)
			}
		}
	}
	if source, err := connect(t, "mysql://db/shop?tls=true&allowFallbackToPlaintext=true#orders"); err != nil || strings.Contains(source, "Plaintext") {
		t.Errorf("got %q and %v, want no way around TLS", source, err)
	}
}

// A program gets the driver that it has imported, with the setting that PgBouncer needs.
func TestPostgresTakesImportedDriver(t *testing.T) {
	for _, c := range []struct{ drivers, settings, want string }{
		{"pgx pgx/v5 postgres", "binary_parameters=yes", "pgx/v5 postgres://db/shop?connect_timeout=10&default_query_exec_mode=exec <nil>"},
		{"postgres", "statement_cache_capacity=0", "postgres postgres://db/shop?binary_parameters=yes&connect_timeout=10 <nil>"},
		{"postgres", "channel_binding=require", "lib/pq cannot"},
		{"mysql", "", "no driver for PostgreSQL"},
	} {
		d, err := parseDatabase("postgres://db/shop?" + c.settings)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintln(d.forPostgres(strings.Fields(c.drivers))); !strings.Contains(got, c.want) {
			t.Errorf("%s with %q: got %q, want %q", c.drivers, c.settings, got, c.want)
		}
	}
}

// Whatever surrounds a password, Parse does not show it. And an escaped password always arrives unchanged.
func FuzzParse(f *testing.F) {
	for _, text := range []string{"", "#", "@", "%", " ", "/", "?", "\n", "1@h/d?a=", "?ssl-ca=x", "?password=%40&sslpassword=b"} {
		f.Add(text, "", "")
		f.Add("", text, text)
	}
	f.Fuzz(func(t *testing.T, before, after, settings string) {
		for _, scheme := range []string{"postgres://", "mysql://"} {
			_, _ = Parse(scheme + before + after + settings + "#orders") // must not panic
			if all := strings.ToLower(before + after + settings); !strings.Contains(all, "zq7") {
				_, _ = connect(t, scheme+"app:"+before+"-"+secret+"-"+after+"@db/shop"+settings+"#orders")
			}
			d, err := parseDatabase(scheme + url.UserPassword("app", before).String() + "@db/shop")
			if err != nil || d.password != before {
				t.Errorf("got the password %q and %v, want %q", d.password, err, before)
			}
		}
	})
}
