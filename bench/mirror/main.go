// Mirror measures writes of keys in cells with a mirror. If the mirror is in PostgreSQL, plain upserts into
// the same database take turns with the writes. See "Writes with a mirror" in ../README.md.
//
// Usage, from the root of the repository:
//
//	go run ./bench/mirror -url URL [-sync always,everysec] [-replicas 1,3] [-callers 1,64] [-keys 1000] [-for 4s]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/url"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/chubbygo/chubby"
)

// policies has the values of Options.Sync by their names in CHUBBY_SYNC.
var policies = map[string]chubby.SyncPolicy{"always": chubby.SyncAlways, "everysec": chubby.SyncEverySecond}

// options are the flags. The table has a row for each combination of syncs, replicas and callers.
type options struct {
	store             *url.URL
	syncs             []string // keys of policies
	replicas, callers []int
	keys              int
	duration          time.Duration
}

func main() {
	o := options{
		syncs:    []string{"always", "everysec"},
		replicas: []int{1, 3},
		callers:  []int{1, 64},
	}
	flag.Func("url", "the `URL` of a scratch database, postgres:// or mysql://, or s3://BUCKET/PREFIX?endpoint=ADDRESS", func(s string) (err error) {
		o.store, err = url.Parse(s)
		return err
	})
	flag.Func("sync", "the `list` of values of Options.Sync (default always,everysec)", parseList(&o.syncs, parseSync))
	flag.Func("replicas", "the `list` of sizes of the cell (default 1,3)", parseList(&o.replicas, parseCount))
	flag.Func("callers", "the `list` of numbers of concurrent callers (default 1,64)", parseList(&o.callers, parseCount))
	flag.IntVar(&o.keys, "keys", 1000, "the number of keys")
	flag.DurationVar(&o.duration, "for", 4*time.Second, "how long each kind of write runs in each row")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, o); err != nil {
		fmt.Fprintln(os.Stderr, "mirror:", err)
		os.Exit(1)
	}
}

// parseList returns the function of a flag whose values are separated by commas.
func parseList[T any](list *[]T, parse func(string) (T, error)) func(string) error {
	return func(text string) error {
		*list = nil
		for field := range strings.SplitSeq(text, ",") {
			value, err := parse(field)
			if err != nil {
				return err
			}
			*list = append(*list, value)
		}
		return nil
	}
}

func parseSync(text string) (string, error) {
	if _, ok := policies[text]; !ok {
		return "", errors.New("use always or everysec")
	}
	return text, nil
}

func parseCount(text string) (int, error) {
	if n, err := strconv.Atoi(text); err == nil && n > 0 {
		return n, nil
	}
	return 0, errors.New("use whole numbers from 1 on")
}

func run(ctx context.Context, o options) (err error) {
	if o.store == nil || o.keys < 1 || o.duration <= 0 {
		return errors.New("give -url, and keep -keys and -for above 0")
	}
	var upsert writer
	if strings.HasPrefix(o.store.Scheme, "postgres") {
		t, openErr := createTable(ctx, o)
		if openErr != nil {
			return openErr
		}
		defer func() { err = errors.Join(err, t.drop()) }()
		upsert = t.upsert
	}
	fmt.Println("| `Sync` | Replicas | Callers | `Set`s a second | Median, p99 | Upserts a second | Median, p99 | `Set`s for each upsert |")
	fmt.Println("|---|---|---|---|---|---|---|---|")
	for _, policy := range o.syncs {
		for _, replicas := range o.replicas {
			if err := measureCell(ctx, o, policy, replicas, upsert); err != nil {
				return err
			}
		}
	}
	return nil
}

// measureCell starts a cell, and prints its rows. upsert is nil if the store has no upserts.
func measureCell(ctx context.Context, o options, policy string, replicas int, upsert writer) (err error) {
	c := new(cell)
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.start(ctx, o, policies[policy], replicas); err != nil {
		return err
	}
	for _, callers := range o.callers {
		sets, upserts, err := load{callers, o.keys}.compare(ctx, o.duration, c.set, upsert)
		if err != nil {
			return err
		}
		comparison := "| |"
		if upsert != nil {
			comparison = fmt.Sprintf("%v | %.2f", upserts, sets.medianRatio(upserts))
		}
		fmt.Printf("| %s | %d | %d | %v | %s |\n", policy, replicas, callers, sets, comparison)
	}
	return nil
}
