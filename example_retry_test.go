package chubby_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"math"
	"time"

	"github.com/chubbygo/chubby"
)

// An Add that has returned ErrUncertain may have counted, so a plain retry can count twice. A marker
// key tells whether to retry. The steps are those of docs/guarantees.md#after-erruncertain.
func Example_retryCounter() {
	node, err := chubby.Open(chubby.Options{}) // one node alone, in memory
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	if _, err := node.Set(ctx, "/sold", []byte("0")); err != nil {
		log.Fatal(err)
	}
	for range 3 {
		if err := addOnce(ctx, node.Client, "/sold"); err != nil {
			log.Fatal(err)
		}
	}
	sold, err := node.Get(ctx, "/sold")
	fmt.Println(string(sold.Data), err)
	// Output: 3 <nil>
}

// addOnce adds 1 to a counter. If its error matches ErrUncertain, it could not learn the outcome.
// After any other error, it has added nothing.
func addOnce(ctx context.Context, c *chubby.Client, counter string) error {
	marker := "/requests/" + rand.Text()
	for made := false; !made; {
		// Step 1: create the marker together with the change.
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		_, err := c.Txn(attempt, chubby.Txn{Then: []chubby.Op{
			chubby.OpAdd(counter, 1, math.MaxInt64),
			chubby.OpCreate(marker, nil, chubby.CreateOptions{}),
		}})
		cancel()
		if err == nil {
			break
		}
		if !errors.Is(err, chubby.ErrUncertain) {
			return err
		}
		if made, err = wasMade(ctx, c, marker); err != nil {
			return fmt.Errorf("%w: %w", chubby.ErrUncertain, err)
		}
	}
	// Step 4: the counter is right even if this fails.
	if err := c.Delete(ctx, marker); err != nil {
		log.Printf("%s may be left over: %v", marker, err)
	}
	return nil
}

// wasMade reports whether the uncertain Txn that creates marker has taken effect.
func wasMade(ctx context.Context, c *chubby.Client, marker string) (bool, error) {
	// Step 2: once the cell has responded to a later write, the Txn can no longer take effect.
	err := chubby.ErrUncertain
	for errors.Is(err, chubby.ErrUncertain) {
		err = c.Delete(ctx, marker+".missing")
	}
	if !errors.Is(err, chubby.ErrNotFound) {
		return false, err
	}
	// Step 3: so this read is final.
	_, err = c.Stat(ctx, marker)
	if errors.Is(err, chubby.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}
