//go:build unix

package databases

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chubbygo/chubby/internal/test/ports"
)

// With the manual's table, the guide's service continues its order numbers after a kill of all replicas.
func TestGuideServiceKeepsOrderNumbers(t *testing.T) {
	needServers(t)
	t.Parallel()
	program := filepath.Join(t.TempDir(), "orders")
	if out, err := exec.Command("go", "-C", "../../..", "build", "-o", program, "./examples/service").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for name, start := range map[string]func(testing.TB) *server{"PostgreSQL": startPostgresForPgx, "MariaDB": startMariaDB, "MySQL": startMySQL} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := start(t)
			d := s.createDatabase(t)
			schema := findInFile(t, "../../../docs/mirror.md", `(CREATE TABLE chubby_witness [^;]*);`)
			if s.isPostgres() {
				execAll(t, d.db, strings.Replace(schema, "LONGTEXT", "TEXT", 1), mirrorGrant)
			} else {
				execAll(t, d.db, schema)
			}
			last := 0
			for range 3 {
				apis, killAll := startGuideReplicas(t, program, d.mirrorURL(s.dir)+"#orders")
				for _, api := range apis {
					number := placeOrder(t, api)
					if number <= last {
						t.Fatalf("order %d follows order %d", number, last)
					}
					last = number
				}
				killAll()
			}
		})
	}
}

// startGuideReplicas starts three processes of the guide's service, and returns the addresses that take orders.
func startGuideReplicas(t *testing.T, program, mirror string) (apis []string, killAll func()) {
	var replicas []*exec.Cmd
	killAll = func() {
		for _, replica := range replicas {
			replica.Process.Kill()
		}
		for _, replica := range replicas {
			replica.Wait()
		}
		replicas = nil
	}
	t.Cleanup(killAll)
	for range 3 {
		api := ports.Reserve(t)
		replica := exec.Command(program)
		replica.Env = []string{"PATH=" + os.Getenv("PATH"), "CHUBBY_MIRROR=" + mirror, "CHUBBY_LISTEN=127.0.0.1:0", "CHUBBY_HTTP=127.0.0.1:0", "ORDERS_HTTP=" + api}
		replica.Stderr = t.Output()
		must(t, replica.Start())
		apis, replicas = append(apis, api), append(replicas, replica)
	}
	return apis, killAll
}

// placeOrder repeats an order until it gets a number. A failed attempt may use up a number too.
func placeOrder(t *testing.T, api string) (number int) {
	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 30 * time.Second}
	waitWithin(t, 3*time.Minute, "an order number", func() bool { // A takeover without a proof of the crash lasts over a minute.
		response, err := client.Post("http://"+api+"/orders", "", nil)
		if err != nil {
			return false
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		_, err = fmt.Sscanf(string(body), "order %d\n", &number)
		return err == nil
	})
	return number
}
