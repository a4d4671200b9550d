package conuredb

import (
	"bytes"
	"context"
	"errors"
	"time"
)

// maxComparedBytes is the largest sum of the old and the new value that an update sends. Proxies commonly accept bodies
// of 1 MiB.
const maxComparedBytes = 512 << 10

// UpdateOptions tell [Client.UpdateWith] how to treat a missing key. By default, it is created and never expires.
type UpdateOptions struct {
	// TTL applies if the update creates the key.
	TTL time.Duration
	// MustExist makes the update of a missing key fail with [ErrNotFound].
	MustExist bool
}

// Update replaces a value with the result of change atomically, keeping its expiry. The old value is nil if the
// key does not exist. It calls change again if the value changes meanwhile.
func (c *Client) Update(ctx context.Context, key string, change func(old []byte) ([]byte, error)) ([]byte, error) {
	return c.UpdateWith(ctx, key, UpdateOptions{}, change)
}

// UpdateWith is like [Client.Update], with options for a missing key.
func (c *Client) UpdateWith(ctx context.Context, key string, options UpdateOptions, change func(old []byte) ([]byte, error)) ([]byte, error) {
	var earlier Item
	var value []byte
	deadline := c.deadline(ctx)
	for conflicts := 0; ; conflicts++ {
		started := time.Now()
		old, err := c.Get(withDeadline(ctx, deadline), key)
		if err != nil && (options.MustExist || !errors.Is(err, ErrNotFound)) {
			return nil, err
		}
		readAt := time.Now()
		isUnchanged := old.Revision != 0 && earlier.Revision != 0 && bytes.Equal(old.Value, earlier.Value)
		if earlier = old; !isUnchanged {
			// The function may modify its argument.
			if value, err = change(bytes.Clone(old.Value)); err != nil {
				return nil, err
			}
		}
		changeTime, pause := time.Since(readAt), backoff(conflicts, 5*time.Millisecond)
		deadline = deadline.Add(changeTime)
		switch ctx := withDeadline(ctx, deadline); {
		case isUnchanged:
			err = c.swapValue(ctx, key, value, old)
		case old.Revision != 0:
			err = c.replace(ctx, key, value, old)
		case options.TTL != 0:
			_, err = c.Put(ctx, key, value, IfAbsent(), WithTTL(options.TTL))
		default:
			_, err = c.Put(ctx, key, value, IfAbsent())
		}
		if err == nil {
			return value, nil
		}
		// A round that the deadline cuts off would have an unknown outcome.
		hasTime := pause+2*(time.Since(started)-changeTime) < time.Until(deadline)
		if !hasTime || !wasRefused(err, "condition_failed", "lease_not_found") {
			return nil, err
		}
		sleep(ctx, pause)
	}
}

// swapValue compares the value instead of the revision, which a touch changes too. It falls back to replace if the key
// has another value, or if the store refuses the transaction, as a KVS node does.
func (c *Client) swapValue(ctx context.Context, key string, value []byte, old Item) error {
	if len(old.Value)+len(value) <= maxComparedBytes {
		result, err := c.Txn(ctx, Txn{If: []Compare{CompareValue(key, "=", old.Value)}, Then: []Op{OpPut(key, value, KeepTTL())}})
		var failure *Error
		if result.Succeeded || errors.As(err, &failure) && (failure.Applied != AppliedNo || failure.kind == ErrUnavailable) {
			return err
		}
	}
	return c.replace(ctx, key, value, old)
}

func (c *Client) replace(ctx context.Context, key string, value []byte, old Item) error {
	_, err := c.Put(ctx, key, value, IfRevision(old.Revision), KeepTTL())
	return err
}
