package sqlurl

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// foreignPattern matches the settings of pools, frameworks and other drivers that change neither the table nor
// the security of a connection. A driver would send them to the server, which refuses them. go-sql-driver even
// panics at "strict".
var foreignPattern = regexp.MustCompile(`^(pool(_.*)?|.*_cache_capacity|default_query_exec_mode|binary_parameters|` +
	`pgbouncer|connection_limit|reconnect|serverVersion|strict)$`)

// copySettings returns the settings for the driver, without those that choose the mode of TLS.
func (d database) copySettings() (url.Values, tlsMode, error) {
	settings := d.settings.Clone()
	maps.DeleteFunc(settings, func(name string, _ []string) bool { return foreignPattern.MatchString(name) })
	mode, err := takeTLSMode(settings, d.isPostgres())
	return settings, mode, err
}

// forPostgres chooses among the registered drivers. It makes each statement one round trip that leaves nothing
// in the session, as PgBouncer needs it.
func (d database) forPostgres(drivers []string) (driver, source string, err error) {
	settings, mode, err := d.copySettings()
	switch {
	case err != nil:
		return "", "", err
	case slices.Contains(drivers, "pgx/v5"):
		driver = "pgx/v5"
		settings.Set("default_query_exec_mode", "exec")
	case !slices.Contains(drivers, "postgres"):
		return "", "", errors.New(`this program has no driver for PostgreSQL; import _ "github.com/jackc/pgx/v5/stdlib"`)
	case slices.Contains(settings["channel_binding"], "require"):
		return "", "", errors.New(`lib/pq cannot do channel_binding=require; import _ "github.com/jackc/pgx/v5/stdlib"`)
	default:
		driver = "postgres"
		settings.Set("binary_parameters", "yes")
	}
	settings.Del("search_path") // See Source.SearchPath.
	if mode != tlsUnset {       // Otherwise PGSSLMODE or the driver's default applies, as for the program's own pool.
		setDefault(settings, "sslmode", driverModes[mode].postgres)
	}
	if strings.Contains(d.host+settings.Get("host"), ",") { // so that the driver skips standbys and dead hosts
		setDefault(settings, "target_session_attrs", "read-write")
		setDefault(settings, "connect_timeout", "2")
	}
	setDefault(settings, "connect_timeout", "10") // lib/pq ignores the context once it has dialled
	u := url.URL{Scheme: "postgres", Host: d.host, Path: "/" + d.name, RawQuery: encode(settings)}
	if d.user+d.password != "" {
		u.User = url.UserPassword(d.user, d.password)
	}
	return driver, u.String(), nil
}

func (d database) forMySQL(drivers []string) (driver, source string, err error) {
	settings, mode, err := d.copySettings()
	switch {
	case err != nil:
		return "", "", err
	case !slices.Contains(drivers, "mysql"):
		return "", "", errors.New(`this program has no driver for MySQL; import _ "github.com/go-sql-driver/mysql"`)
	case d.host == "" || d.name == "":
		return "", "", errors.New("name a host and a database: mysql://USER:PASSWORD@HOST/DATABASE#NAME")
	}
	address := "tcp(" + d.host + ")"
	if settings.Has("socket") {
		address = "unix(" + settings.Get("socket") + ")"
	}
	settings.Del("socket")
	settings.Del("allowFallbackToPlaintext") // The mode decides that.
	setDefault(settings, "tls", driverModes[mode].mysql)
	settings.Set("autocommit", "1")
	return "mysql", fmt.Sprintf("%s:%s@%s/%s?%s", d.user, d.password, address, url.PathEscape(d.name), encode(settings)), nil
}

func setDefault(settings url.Values, name, value string) {
	settings.Set(name, cmp.Or(settings.Get(name), value))
}

// encode writes no + for a space, because pgx would keep the +. It keeps commas, because go-sql-driver does
// not unescape its list of character sets.
func encode(settings url.Values) string {
	return strings.NewReplacer("+", "%20", "%2C", ",").Replace(settings.Encode())
}
