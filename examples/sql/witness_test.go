//go:build unix

package main

import (
	"strings"
	"testing"

	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
	"github.com/chubbygo/chubby/contrib/witness/witnesstest"
)

// A SQL database passes the standard tests for an external store that acts as the tie-breaker of a
// two-node cell.
func TestSQLWitnessPassesConformance(t *testing.T) {
	// This test is in examples/sql because this module has the database drivers.
	for name, d := range databases(t) {
		t.Run(name, func(t *testing.T) {
			db := d.open(t)
			for _, s := range []string{"DROP TABLE IF EXISTS chubby_witness", sqlwitness.Schema, sqlwitness.Schema} {
				if _, err := db.Exec(s); err != nil {
					t.Fatal(err)
				}
			}
			open := func(name string) func() witnesstest.Register {
				return func() witnesstest.Register {
					r, err := sqlwitness.New(d.open(t), name)
					if err != nil {
						t.Fatal(err)
					}
					return r
				}
			}
			witnesstest.Test(t, open("orders"))
			witnesstest.Test(t, open("orders-2"))                 // another cell in the same table
			witnesstest.TestMirror(t, func() witnesstest.Mirror { // it may have the name of a witness
				m, err := sqlwitness.NewMirror(d.open(t), "orders")
				if err != nil {
					t.Fatal(err)
				}
				return m
			}, 1<<20, 256<<20+1)
			// Also test through a proxy that randomly breaks connections.
			switch name {
			case "postgres":
				dir, rest, _ := strings.Cut(strings.TrimPrefix(d.source, "host="), " ")
				host, port, _ := strings.Cut(witnesstest.Line(t, dir+"/.s.PGSQL.5432"), ":")
				d = &database{driver: d.driver, source: "host=" + host + " port=" + port + " sslmode=disable " + rest}
				witnesstest.Race(t, open("orders"))
			case "mariadb":
				user, rest, _ := strings.Cut(d.source, "unix(")
				socket, rest, _ := strings.Cut(rest, ")")
				d = &database{driver: d.driver, source: user + "tcp(" + witnesstest.Line(t, socket) + ")" + rest}
				witnesstest.Race(t, open("orders"))
			}
		})
	}
}
