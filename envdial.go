package chubby

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/chubbygo/chubby/internal/config/environ"
)

// LoadDialEnv makes DialOptions from environment variables, by the rules of [LoadEnv]. A field that
// Options have too comes from the same variable, and the Logger is always set.
//
// Addrs come from CHUBBY_ADDRS, or else from CHUBBY_PEERS or CHUBBY_JOIN, so a client can have the
// environment of the members. One of the three must be set. MaxRetries comes from
// CHUBBY_MAX_RETRIES.
func LoadDialEnv() (DialOptions, error) {
	o, err := loadDialEnv(os.Environ())
	if err != nil {
		return DialOptions{}, &Error{Op: "load environment", Err: err}
	}
	return o, nil
}

func loadDialEnv(env []string) (DialOptions, error) {
	node, err := loadEnv(env)
	if err != nil {
		return DialOptions{}, err
	}
	o := DialOptions{
		Cell:           node.Cell,
		TLS:            node.TLS,
		Secret:         node.Secret,
		Insecure:       node.Insecure,
		CacheBytes:     node.CacheBytes,
		SessionLease:   node.SessionLease,
		GracePeriod:    node.GracePeriod,
		ReleaseOnCrash: node.ReleaseOnCrash,
		Logger:         node.Logger,
	}
	vars := []environ.Var{
		{Name: "CHUBBY_ADDRS", Set: environ.List(&o.Addrs)},
		{Name: "CHUBBY_MAX_RETRIES", Set: environ.Number(&o.MaxRetries)},
	}
	// loadEnv has checked all other variables.
	own := slices.DeleteFunc(slices.Clone(env), func(line string) bool {
		return !slices.ContainsFunc(vars, func(v environ.Var) bool { return strings.HasPrefix(line, v.Name+"=") })
	})
	if err := environ.Read(own, "CHUBBY_", vars); err != nil {
		return DialOptions{}, err
	}
	switch {
	case len(o.Addrs) > 0:
	case len(node.Peers) > 0:
		o.Addrs = slices.Sorted(maps.Values(node.Peers))
	case len(node.Join) > 0:
		o.Addrs = node.Join
	default:
		return DialOptions{}, fmt.Errorf("%w: CHUBBY_ADDRS is not set; name the members, as in web-0:8900,web-1:8900",
			ErrBadOptions)
	}
	return o, nil
}
