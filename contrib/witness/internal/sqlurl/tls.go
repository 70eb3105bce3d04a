package sqlurl

import (
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// tlsMode says how much a URL asks of TLS. A greater mode is safer.
type tlsMode int

const (
	tlsUnset tlsMode = iota
	tlsOff
	tlsAllowed
	tlsPreferred
	tlsRequired
	tlsVerifyCA
	tlsVerifyHost
)

// driverModes has the values of sslmode and of go-sql-driver's tls. That driver cannot check a CA without the host.
var driverModes = [...]struct{ postgres, mysql string }{
	tlsUnset:      {"", "preferred"},
	tlsOff:        {"disable", "false"},
	tlsAllowed:    {"allow", "preferred"},
	tlsPreferred:  {"prefer", "preferred"},
	tlsRequired:   {"require", "skip-verify"},
	tlsVerifyCA:   {"verify-ca", "true"},
	tlsVerifyHost: {"verify-full", "true"},
}

// tlsModes has the ways in which platforms ask for a mode, in small letters and without "-" and "_".
var tlsModes = map[string]tlsMode{
	"sslmode=disable": tlsOff, "sslmode=disabled": tlsOff, "ssl=false": tlsOff, "ssl=0": tlsOff, "usessl=false": tlsOff,
	"tls=false": tlsOff, "tls=0": tlsOff,

	"sslmode=allow": tlsAllowed, "sslmode=prefer": tlsPreferred, "sslmode=preferred": tlsPreferred, "tls=preferred": tlsPreferred,

	"sslmode=require": tlsRequired, "sslmode=required": tlsRequired, "sslmode=noverify": tlsRequired, "usessl=true": tlsRequired,
	"sslaccept=acceptinvalidcerts": tlsRequired, `ssl={"rejectunauthorized":false}`: tlsRequired, "tls=skipverify": tlsRequired,

	"sslmode=verifyca": tlsVerifyCA,

	"sslmode=verifyfull": tlsVerifyHost, "sslmode=verifyidentity": tlsVerifyHost, "sslaccept=strict": tlsVerifyHost,
	"ssl=true": tlsVerifyHost, "ssl=1": tlsVerifyHost, `ssl={"rejectunauthorized":true}`: tlsVerifyHost,
	"tls=true": tlsVerifyHost, "tls=1": tlsVerifyHost,
}

var (
	securityPattern = regexp.MustCompile(`(?i)ssl|tls|cert|secur|encrypt`)
	// postgresTLSPattern has the other settings of TLS that pgx or lib/pq know, and a configuration registered with lib/pq.
	postgresTLSPattern = regexp.MustCompile(`^(ssl(rootcert|cert|certmode|key|password|sni|negotiation|inline|_m(in|ax)_protocol_version)=|sslmode=pqgo-)`)
	separators         = strings.NewReplacer("-", "", "_", "")
)

// takeTLSMode removes the settings that ask for a mode, and returns the safest of these modes. It refuses a setting
// of TLS that the driver does not know. The driver would pass it to the server, after sending the password
// over a connection that is weaker than the URL asks.
func takeTLSMode(settings url.Values, isPostgres bool) (safest tlsMode, err error) {
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		var kept []string
		for _, value := range settings[name] {
			setting := name + "=" + value
			mode, isMode := tlsModes[separators.Replace(strings.ToLower(setting))]
			switch {
			case isPostgres && setting == "ssl=true": // as in libpq and pgx
				safest = max(safest, tlsRequired)
			case isMode:
				safest = max(safest, mode)
			case !securityPattern.MatchString(name), isPostgres && postgresTLSPattern.MatchString(setting),
				!isPostgres && name == "tls": // a registered configuration, which wins; the driver refuses an unknown name
				kept = append(kept, value)
			case isPostgres:
				return 0, fmt.Errorf("the setting %s is unknown, or its value is; write sslmode=verify-full, verify-ca, "+
					"require, prefer or disable, and for a private CA also sslrootcert=FILE", name)
			default:
				return 0, fmt.Errorf("the setting %s is unknown, or its value is; write ssl-mode=VERIFY_IDENTITY, REQUIRED, "+
					"PREFERRED or DISABLED. Add a private CA to the system's roots, as with SSL_CERT_FILE, "+
					"or call mysql.RegisterTLSConfig and write tls=NAME", name)
			}
		}
		if settings[name] = kept; kept == nil {
			settings.Del(name)
		}
	}
	return safest, nil
}
