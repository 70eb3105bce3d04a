// Package sqlurl turns the URL of an SQL mirror into what a driver of database/sql takes. It imports no driver.
package sqlurl

import (
	"cmp"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// NewMirror is set by package sqlwitness, which so needs no exported function for package witness.
var NewMirror func(*Source) (any, error)

// Source is a parsed URL. Only its functions have the password, so printing it is safe.
type Source struct {
	Name        string // of the mirror
	Description string // for logs
	// Open returns a new pool, which has not connected yet.
	Open func() (*sql.DB, error)
	// Hide returns the error of a connection attempt without the password, and without a cause.
	Hide func(error) error
}

var (
	schemePattern = regexp.MustCompile(`^(postgres|postgresql|mysql|mariadb)://`)
	namePattern   = regexp.MustCompile(`^[a-z0-9._-]+$`)
)

// IsSQL reports whether text is a URL for Parse.
func IsSQL(text string) bool { return schemePattern.MatchString(text) }

// Parse returns the source at a URL. Its errors repeat no part of the URL.
func Parse(text string) (*Source, error) {
	text, name, _ := strings.CutLast(text, "#")
	u, err := url.Parse(strings.TrimSpace(text))
	// An @ behind the host shows that a part of the password was taken for the host, which errors would name.
	if err != nil || strings.Contains(text, "#") || strings.Contains(u.EscapedPath()+u.RawQuery+name, "@") {
		return nil, errors.New("use postgres://USER:PASSWORD@HOST/DATABASE#NAME, or the same with mysql://; " +
			"in a password or a setting, write # as %23, % as %25, / as %2F, ? as %3F and @ as %40")
	}
	if !namePattern.MatchString(name) {
		return nil, errors.New(`add the mirror's name to the database's URL, as in postgres://HOST/DATABASE#orders; ` +
			`use small letters, digits, ".", "_" and "-"`)
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, errors.New("write what follows the question mark as name=value, with & between two")
	}
	password, _ := u.User.Password()
	hide := hider(password, query.Get("password"), query.Get("sslpassword"))
	translate := forMySQL
	if strings.HasPrefix(u.Scheme, "postgres") {
		translate = forPostgres
	}
	driver, source, err := translate(*u, query)
	if err != nil {
		return nil, err
	}
	s := &Source{Name: name, Description: u.Scheme + "://" + u.Host + u.EscapedPath() + "#" + name, Hide: hide}
	s.Open = func() (*sql.DB, error) { return sql.Open(driver, source) }
	db, err := s.Open() // Some drivers check their settings here.
	if err != nil {
		return nil, hide(err)
	}
	return s, db.Close()
}

// forPostgres makes each statement one round trip that leaves nothing in the session, as PgBouncer needs it.
func forPostgres(u url.URL, query url.Values) (driver, source string, err error) {
	// A driver sends the settings of another driver, or of pgxpool, to the server, which refuses them.
	maps.DeleteFunc(query, func(name string, _ []string) bool {
		return strings.HasPrefix(name, "pool_") || strings.HasSuffix(name, "_cache_capacity") ||
			name == "default_query_exec_mode" || name == "binary_parameters"
	})
	switch drivers := sql.Drivers(); {
	case slices.Contains(drivers, "pgx/v5"):
		driver = "pgx/v5"
		query.Set("default_query_exec_mode", "exec")
	case slices.Contains(drivers, "postgres"):
		driver = "postgres"
		query.Set("binary_parameters", "yes")
	default:
		return "", "", errors.New(`this program has no driver for PostgreSQL; import _ "github.com/jackc/pgx/v5/stdlib"`)
	}
	if strings.Contains(u.Host+query.Get("host"), ",") { // so that the driver skips standbys and dead hosts
		setDefault(query, "target_session_attrs", "read-write")
		setDefault(query, "connect_timeout", "2")
	}
	setDefault(query, "connect_timeout", "10") // lib/pq ignores the context once it has dialled
	u.RawQuery, u.Path = encode(query), cmp.Or(u.Path, "/")
	return driver, u.String(), nil
}

// mysqlTLS has go-sql-driver's setting for each ssl-mode of MySQL's own clients.
var mysqlTLS = map[string]string{
	"": "preferred", "DISABLED": "false", "PREFERRED": "preferred", "REQUIRED": "skip-verify",
	"VERIFY_CA": "true", "VERIFY_IDENTITY": "true",
}

func forMySQL(u url.URL, query url.Values) (driver, source string, err error) {
	database := strings.TrimPrefix(u.Path, "/")
	tls, isKnown := mysqlTLS[strings.ToUpper(query.Get("ssl-mode"))]
	switch {
	case !slices.Contains(sql.Drivers(), "mysql"):
		return "", "", errors.New(`this program has no driver for MySQL; import _ "github.com/go-sql-driver/mysql"`)
	case u.Host == "" || database == "":
		return "", "", errors.New("name a host and a database: mysql://USER:PASSWORD@HOST/DATABASE#NAME")
	case !isKnown:
		return "", "", errors.New("as ssl-mode, use DISABLED, PREFERRED, REQUIRED or VERIFY_IDENTITY")
	}
	query.Del("ssl-mode")
	setDefault(query, "tls", tls)
	query.Set("autocommit", "1")
	password, _ := u.User.Password()
	return "mysql", fmt.Sprintf("%s:%s@tcp(%s)/%s?%s", u.User.Username(), password, u.Host, url.PathEscape(database), encode(query)), nil
}

func setDefault(query url.Values, name, value string) {
	query.Set(name, cmp.Or(query.Get(name), value))
}

// encode writes no + for a space, because a driver that follows libpq would keep the +.
func encode(query url.Values) string { return strings.ReplaceAll(query.Encode(), "+", "%20") }

// hider returns Source.Hide. Drivers quote their connection string when they cannot parse it.
func hider(passwords ...string) func(error) error {
	var pairs []string
	for _, p := range passwords {
		if p != "" {
			for _, form := range []string{url.UserPassword("", p).String()[1:], encode(url.Values{"": {p}})[1:], p} {
				pairs = append(pairs, form, "xxxxx")
			}
		}
	}
	replacer := strings.NewReplacer(pairs...)
	return func(err error) error { return errors.New(replacer.Replace(err.Error())) }
}
