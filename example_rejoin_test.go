package chubby_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/chubbygo/chubby"
)

// With Rejoin, a running program can find itself in a new, empty cell. The leader therefore creates
// its keys at the start of each term, instead of once in main. A change of epoch tells any replica
// that its cell is new.
func ExampleOptions_rejoin() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	node, err := chubby.Open(chubby.Options{Rejoin: true}) // real replicas also set Listen, Join and Expect
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	var knownEpoch uint64
	lead := func(ctx context.Context, l *chubby.Leadership) error {
		// Each new cell has a greater epoch. A replica that does not lead finds it in Status.Epoch.
		if epoch := l.Sequencer().Epoch; epoch != knownEpoch {
			knownEpoch = epoch
			fmt.Println("a new cell: forgetting the revisions and generations of the old one")
		}
		// Create the keys in every term, because an earlier leader may have died halfway.
		_, err := node.Create(ctx, "/orders/limit", []byte("100"), chubby.CreateOptions{})
		switch {
		case err == nil:
			fmt.Println("created the keys")
		case errors.Is(err, chubby.ErrExists):
			fmt.Println("the keys exist")
		default:
			return fmt.Errorf("%w: %w", chubby.ErrStepDown, err) // the next term tries again
		}
		return nil // a real leader works here until ctx is cancelled
	}
	for range 2 { // two terms in one cell
		if err := node.RunLeader(ctx, "/orders/leader", nil, lead); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// a new cell: forgetting the revisions and generations of the old one
	// created the keys
	// the keys exist
}
