// Package sqlurl turns the URL of an SQL mirror into what a driver of database/sql takes. It imports no driver.
package sqlurl

import (
	"database/sql"
	"errors"
	"net/url"
	"regexp"
	"strings"
)

// NewMirror is set by package sqlwitness, which so needs no exported function for package witness.
var NewMirror func(*Source) (any, error)

// Source is a parsed URL. Only its functions have the password, so printing it is safe.
type Source struct {
	Name        string // of the mirror
	Description string // for logs
	SearchPath  string // of PostgreSQL. The driver does not get it, because PgBouncer refuses it, or turns it into a SET.
	// Open returns a new pool, which has not connected yet.
	Open func() (*sql.DB, error)
	// Hide returns the error of a connection attempt without the password, and without a cause. Drivers
	// quote their connection string when they cannot parse it.
	Hide func(error) error
}

var (
	// urlPattern has the scheme, the credentials, and the rest. Unlike url.Parse, it takes a password with
	// a space, a # or a bracket, as the drivers do.
	urlPattern  = regexp.MustCompile(`(?is)^(postgres|postgresql|mysql|mariadb)://(?:([^/?]*)@)?(.*)`)
	namePattern = regexp.MustCompile(`^[a-z0-9._-]+$`)
	// tcpPattern is the way in which go-sql-driver writes an address, which Go programs also put into URLs.
	tcpPattern   = regexp.MustCompile(`^tcp\(([^/]*)\)`)
	queryPattern = regexp.MustCompile(`^([\w.-]+=[^&?]*(&|$)|&)*$`)
	// twoColonsPattern matches USER:PASSWORD and HOST:PORT without their @, which url.Parse allows for PostgreSQL.
	twoColonsPattern = regexp.MustCompile(`(^|,)[^\[,:]*:[^,]*:`)
	// gluedPattern matches a password or a mode of TLS that a space or a comma has made a part of another value.
	gluedPattern = regexp.MustCompile(`(?i)[\s,+](password|passwd|pwd|ssl[-_]?mode|ssl|tls)=`)
)

// IsSQL reports whether text is a URL for Parse.
func IsSQL(text string) bool { return urlPattern.MatchString(text) }

// Parse returns the source at a URL for which IsSQL is true. Its errors repeat at most the name of a setting.
func Parse(text string) (*Source, error) {
	text, name, _ := strings.CutLast(text, "#")
	if !namePattern.MatchString(name) {
		return nil, errors.New(`add the mirror's name at the end of the database's URL, as in postgres://HOST/DATABASE#orders; ` +
			`use small letters, digits, ".", "_" and "-"`)
	}
	d, err := parseDatabase(strings.TrimSpace(text)) // A secret from a file often ends with a line break.
	if err != nil {
		return nil, err
	}
	translate := d.forMySQL
	if d.isPostgres() {
		translate = d.forPostgres
	}
	driver, source, err := translate(sql.Drivers())
	if err != nil {
		return nil, err
	}
	s := &Source{
		Name:        name,
		Description: d.scheme + "://" + d.host + "/" + url.PathEscape(d.name) + "#" + name,
		SearchPath:  d.settings.Get("search_path"),
		Open:        func() (*sql.DB, error) { return sql.Open(driver, source) },
		Hide:        d.hidePasswords,
	}
	db, err := s.Open() // Some drivers check their settings here.
	if err != nil {
		return nil, s.Hide(err)
	}
	return s, db.Close()
}

// database is a URL without the mirror's name. Its strings are not escaped.
type database struct {
	scheme, user, password, host, name string

	settings url.Values // without the user and the password
}

func (d database) isPostgres() bool { return strings.HasPrefix(d.scheme, "postgres") }

// parseDatabase refuses each URL in which a part of the password could pass for a host, a database or a
// setting, because logs and the server's errors name those.
func parseDatabase(text string) (d database, err error) {
	parts := urlPattern.FindStringSubmatch(text)
	user, password, _ := strings.Cut(parts[2], ":")
	user, userErr := url.PathUnescape(user)
	password, passwordErr := url.PathUnescape(password)
	scheme, rest := strings.ToLower(parts[1]), tcpPattern.ReplaceAllString(parts[3], "$1")
	place, query, _ := strings.Cut(rest, "?")
	u, placeErr := url.Parse(scheme + "://" + place)
	settings, queryErr := url.ParseQuery(query)
	switch {
	case strings.Contains(rest, "@"):
		return d, errors.New("the URL has an @ behind a / or ?; in a password, write / as %2F and ? as %3F, " +
			"and in a setting, write @ as %40")
	case strings.Contains(rest, "#"):
		return d, errors.New("the URL has a second #; give the mirror's name once, and write # as %23 in a setting")
	case userErr != nil || passwordErr != nil:
		return d, errors.New("in the user's name and the password, write % as %25")
	case strings.Contains(user, ":"):
		return d, errors.New("write the colon between the user's name and the password as it is, and not as %3A")
	case placeErr != nil || strings.ContainsAny(place, `="' `) || twoColonsPattern.MatchString(u.Host):
		return d, errors.New("the host, the port or the database is malformed; write " + scheme +
			"://USER:PASSWORD@HOST:PORT/DATABASE?SETTING=VALUE#NAME, without quotes and spaces")
	case queryErr != nil || !queryPattern.MatchString(query) || gluedPattern.MatchString(query):
		return d, errors.New("write what follows the question mark as name=value, with & between two; " +
			"in a value, write % as %25, & as %26, ; as %3B and ? as %3F")
	}
	d = database{scheme, user, password, u.Host, strings.TrimPrefix(u.Path, "/"), settings}
	for name, values := range settings {
		switch strings.ToLower(name) {
		case "user":
			d.user = values[0]
		case "password", "passwd", "pwd": // go-sql-driver would send these to the server, in a statement SET.
			d.password = values[0]
		default:
			continue
		}
		settings.Del(name)
	}
	return d, nil
}

// hidePasswords is Source.Hide.
func (d database) hidePasswords(err error) error {
	text := err.Error()
	for _, p := range []string{d.password, d.settings.Get("sslpassword")} {
		if p != "" {
			for _, form := range []string{url.UserPassword("", p).String()[1:], encode(url.Values{"": {p}})[1:], p} {
				text = strings.ReplaceAll(text, form, "xxxxx")
			}
		}
	}
	return errors.New(text)
}
