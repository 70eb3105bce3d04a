package chubby_test

import (
	"context"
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

	// wasMade reports whether an uncertain Txn, which creates marker, has taken effect.
	wasMade := func(ctx context.Context, marker string) (bool, error) {
		// Step 2: once the cell has responded to a later write, the Txn can no longer take effect.
		if err := node.Delete(ctx, marker+".missing"); err != nil && !errors.Is(err, chubby.ErrNotFound) {
			return false, err
		}
		// Step 3: so this read is final.
		_, err := node.Stat(ctx, marker)
		if errors.Is(err, chubby.ErrNotFound) {
			return false, nil
		}
		return err == nil, err
	}

	// addOnce adds 1 to a counter. If its error matches ErrUncertain, ask wasMade again later, with a
	// new context, because ctx has usually ended by then. After any other error, it has added nothing.
	addOnce := func(counter, marker string) error {
		for made := false; !made; {
			// Step 1: create the marker together with the change.
			attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
			_, err := node.Txn(attempt, chubby.Txn{Then: []chubby.Op{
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
			if made, err = wasMade(ctx, marker); err != nil {
				return fmt.Errorf("%w: %w", chubby.ErrUncertain, err)
			}
		}
		// Step 4: the counter is right even if this fails.
		if err := node.Delete(ctx, marker); err != nil {
			log.Printf("%s may be left over: %v", marker, err)
		}
		return nil
	}

	if _, err := node.Set(ctx, "/sold", []byte("0")); err != nil {
		log.Fatal(err)
	}
	for _, order := range []string{"4711", "4712", "4713"} {
		if err := addOnce("/sold", "/requests/"+order); err != nil {
			log.Fatal(err)
		}
	}
	sold, err := node.Get(ctx, "/sold")
	fmt.Println(string(sold.Data), err)
	// Output: 3 <nil>
}
