//go:build unix

package stores

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"sync"

	"github.com/redis/go-redis/v9"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"

	"github.com/chubbygo/chubby"
	"github.com/chubbygo/chubby/fence"
)

// The rest of this file is the code of docs/stores.md, word for word.

type RedisFence struct {
	Client redis.UniversalClient
	Record string // the key for the newest token
	mu     sync.Mutex
	calls  uint64
}

func (f *RedisFence) Eval(ctx context.Context, token fence.Sequencer, script string, keys []string, args ...any) (any, error) {
	const check = `do
		local record, stamp = table.remove(KEYS, 1), table.remove(ARGV, 1)
		if stamp <= (redis.call('GET', record) or '') then
			return redis.error_reply('STALE token, or a repeated call')
		end
		redis.call('SET', record, stamp)
	end `
	if token.Mode != fence.Exclusive {
		return nil, fmt.Errorf("%w: %w", chubby.ErrStepDown, fence.ErrBadSequencer)
	}
	f.mu.Lock() // calls must arrive in order
	defer f.mu.Unlock()
	f.calls++
	stamp := fmt.Sprintf("%020d:%020d:%020d", token.Epoch, token.Generation, f.calls)
	reply, err := f.Client.Eval(ctx, check+script, append([]string{f.Record}, keys...), append([]any{stamp}, args...)...).Result()
	if err != nil && !errors.Is(err, redis.Nil) {
		return nil, fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
	}
	return reply, nil
}

func transact(ctx context.Context, fences *mongo.Collection, token fence.Sequencer, work func(context.Context) error) error {
	if token.Mode != fence.Exclusive {
		return fmt.Errorf("%w: %w", chubby.ErrStepDown, fence.ErrBadSequencer)
	}
	session, err := fences.Database().Client().StartSession()
	if err != nil {
		return fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
	}
	defer session.EndSession(ctx)
	stamp := fmt.Sprintf("%020d:%020d", token.Epoch, token.Generation)
	_, err = session.WithTransaction(ctx, func(ctx context.Context) (any, error) {
		if ctx.Err() != nil {
			return nil, ctx.Err() // the driver would keep retrying
		}
		_, err := fences.UpdateOne(ctx,
			bson.M{"_id": token.Path, "token": bson.M{"$lte": stamp}},
			bson.M{"$set": bson.M{"token": stamp}, "$inc": bson.M{"calls": 1}}, // only a change locks the record
			options.UpdateOne().SetUpsert(true))
		if mongo.IsDuplicateKeyError(err) {
			return nil, fence.ErrStale
		} else if err != nil {
			return nil, err
		}
		return nil, work(ctx)
	}, options.Transaction().SetReadPreference(readpref.Primary()).
		SetReadConcern(readconcern.Snapshot()).SetWriteConcern(writeconcern.Majority()))
	if err != nil {
		return fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
	}
	return nil
}

type Record[T any] struct {
	Token string
	Nonce string // equal contents would have equal ETags
	Value T
}

func takeOver[T, Version any](ctx context.Context, token fence.Sequencer,
	get func(context.Context) ([]byte, Version, error), // nil and no error if there is no record
	put func(context.Context, []byte, Version) (Version, error),
) (last T, write func(context.Context, T) error, err error) {
	if token.Mode != fence.Exclusive {
		return last, nil, fmt.Errorf("%w: %w", chubby.ErrStepDown, fence.ErrBadSequencer)
	}
	var record Record[T]
	body, version, err := get(ctx)
	if err == nil && body != nil {
		err = json.Unmarshal(body, &record)
		seen, bad := fence.Parse(record.Token)
		switch {
		case err != nil || bad != nil:
			err = errors.Join(err, bad)
		case seen.Cell != token.Cell || seen.Path != token.Path:
			err = fmt.Errorf("%w: stored %v, ours %v", fence.ErrWrongLock, seen, token)
		case seen.Compare(token) > 0:
			err = fmt.Errorf("%w: stored %v, ours %v", fence.ErrStale, seen, token)
		}
	}
	if err != nil {
		return last, nil, fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
	}
	return record.Value, func(ctx context.Context, value T) error {
		body, err := json.Marshal(Record[T]{token.String(), rand.Text(), value})
		if err != nil {
			return fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
		}
		next, err := put(ctx, body, version)
		if err != nil {
			return fmt.Errorf("%w: %w", chubby.ErrStepDown, err)
		}
		version = next
		return nil
	}, nil
}
