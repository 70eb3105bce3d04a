package chubbycmd

import (
	"database/sql"
	"strings"
	"testing"
)

// No error repeats the password of a database's URL, even if the URL is in the wrong place.
func TestErrorsHideDatabasePassword(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, url := range []string{
		"postgres://app:Zq7@Lw2@db.invalid/shop#orders", "mysql://db.invalid/shop?password=Zq7Lw2#orders",
		"postgres://app@server:Zq7 Lw2@db.invalid/shop#orders",
	} {
		for _, args := range [][]string{
			{url}, {"status", url}, {"status", "--addrs", url}, {"status", "--mirror=" + url}, {"serve", "--witness", url},
			{"backup", "--mirror", url, "--mirror", url + "2", "file"}, {"backup", "--mirror", url, url + "/"},
		} {
			var out strings.Builder
			code := Main(args, strings.NewReader(""), &out, &out)
			if got := out.String(); code == 0 || strings.Contains(got, "Zq7") || strings.Contains(got, "Lw2") {
				t.Errorf("chubby %q: got the exit code %d and %q, want an error without the password", args, code, got)
			}
		}
	}
}

// A service that embeds the command links only the drivers that it imports itself.
func TestEmbeddedCommandLinksNoDriver(t *testing.T) {
	if got := sql.Drivers(); len(got) > 0 {
		t.Errorf("got the drivers %q, want none", got)
	}
}
