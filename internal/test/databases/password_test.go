package databases

import (
	"bytes"
	"database/sql"
	"strings"
	"testing"

	_ "github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/chubbygo/chubby/contrib/witness"
	"github.com/chubbygo/chubby/contrib/witness/sqlwitness"
	"github.com/chubbygo/chubby/internal/test/secrets"
)

// A SQL witness that cannot connect keeps the password out of its errors, which nodes log and show in their status.
func TestWitnessPrintsNoPassword(t *testing.T) {
	const password = "made-up-Zq7Lw2Xv9Kd4Rt6B"
	fill := strings.NewReplacer("PASSWORD", password, "DOWN", secrets.StartDownServer(t)).Replace
	for name, test := range map[string]struct{ driver, source string }{
		"PostgreSQL is down": {"pgx", "postgres://app:PASSWORD@DOWN/orders?sslmode=disable&passfile=none"},
		"wrong parameter":    {"pgx", "postgres://app:PASSWORD@DOWN/orders?sslmode=off&passfile=none"},
		"malformed URL":      {"pgx", "postgres://app:PASSWORD%zz@DOWN/orders?sslmode=off&passfile=none"},
		"MySQL is down":      {"mysql", "app:PASSWORD@tcp(DOWN)/orders"},
	} {
		t.Run(name, func(t *testing.T) {
			db, err := sql.Open(test.driver, fill(test.source))
			if err != nil {
				t.Fatal(err)
			}
			defer db.Close()
			w, err := sqlwitness.New(db, "orders")
			if err != nil {
				t.Fatal(err)
			}
			if _, _, err = w.Load(t.Context()); err == nil {
				t.Fatal("the witness has loaded a value without a database")
			}
			var out bytes.Buffer
			secrets.Print(&out, w, err)
			secrets.CheckAbsent(t, out.Bytes(), password)
		})
	}
}

// A mirror keeps the password of its URL out of its name and its errors, also where the driver refuses a setting.
func TestMirrorURLPrintsNoPassword(t *testing.T) {
	const password = "made-up-Zq7Lw2Xv9Kd4Rt6B"
	fill := strings.NewReplacer("PASSWORD", password, "DOWN", secrets.StartDownServer(t)).Replace
	for _, scheme := range []string{"postgres://", "mysql://"} {
		for _, rest := range []string{
			"app:PASSWORD@DOWN/shop", "app:1 #@PASSWORD@DOWN/shop\n", "DOWN/shop?user=app&password=PASSWORD",
			"app:PASSWORD@DOWN/shop?connect_timeout=x&timeout=x", "app:PASSWORD@DOWN/shop?tls=unknown", "app:PASSWORD@DOWN/shop?strict=true",
		} {
			m, err := witness.OpenMirror(scheme + fill(rest) + "#orders")
			if err == nil {
				_, _, err = m.Load(t.Context(), "head")
			}
			if err == nil {
				t.Fatalf("%s: the mirror has loaded a value without a database", rest)
			}
			var out bytes.Buffer
			secrets.Print(&out, m, err)
			secrets.CheckAbsent(t, out.Bytes(), password)
		}
	}
}
