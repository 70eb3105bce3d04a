package mongofence_test

import (
	"context"
	"errors"
	"log"
	"os"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/chubbygo/chubby"
	mongofence "github.com/chubbygo/chubby/contrib/mongo"
)

// The leader bills one order each second.
func Example() {
	ctx := context.Background()
	client, err := mongo.Connect(options.Client().ApplyURI(os.Getenv("MONGODB_URI"))) // a replica set
	if err != nil {
		log.Fatal(err)
	}
	defer client.Disconnect(ctx)
	db := client.Database("billing")
	bill := func(ctx context.Context) error { // only operations with this ctx are fenced
		var order bson.M
		err := db.Collection("orders").FindOneAndDelete(ctx, bson.M{}).Decode(&order)
		if errors.Is(err, mongo.ErrNoDocuments) {
			return nil
		} else if err != nil {
			return err
		}
		_, err = db.Collection("bills").InsertOne(ctx, bson.M{"order": order})
		return err
	}
	node, err := chubby.Open(chubby.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	guard := mongofence.New(node.Cell(), "/biller", "fences")
	err = node.RunLeader(ctx, "/biller", nil, func(ctx context.Context, l *chubby.Leadership) error {
		for {
			// Keep the deadline well below your stop timeout, because a shutdown waits for the call.
			callCtx, cancel := context.WithTimeout(l.Context(), 10*time.Second)
			err := guard.Do(callCtx, db, l.Sequencer(), bill)
			cancel()
			if err != nil {
				l.StepDown(err) // the write may still arrive, and only the next token fences it off
				return err
			}
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(time.Second):
			}
		}
	})
	log.Print(err)
}
