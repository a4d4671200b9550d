package conuredb

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"math"
	"regexp"
	"slices"
	"time"
)

var leaseID = regexp.MustCompile(`^-?[0-9a-fA-F]{1,16}$`)

// Lock is a lock or a leadership: the head of a queue that docs/design/clients.md describes.
type Lock struct {
	*Lease
	Key string
	// FencingToken is greater than those of all earlier holders.
	FencingToken uint64
}

// Lock waits for a lock. The context ends only the wait. A holder that has crashed blocks the others for ttl.
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration) (*Lock, error) {
	return c.acquire(ctx, lockPrefix(name), nil, ttl, true)
}

// TryLock acquires a lock if it is free, and returns [ErrLocked] otherwise.
func (c *Client) TryLock(ctx context.Context, name string, ttl time.Duration) (*Lock, error) {
	ctx = withDeadline(ctx, c.deadline(ctx))
	// Without this read, the keys of callers who are about to give up could keep a free lock from all of them.
	if queue, _, err := c.readQueue(ctx, lockPrefix(name)); err != nil || len(queue) > 0 {
		return nil, cmp.Or(err, locked())
	}
	return c.acquire(ctx, lockPrefix(name), nil, ttl, false)
}

// WithLock runs work under a lock, with a context that also ends if the lock may be lost. The error then includes
// [ErrLeaseLost].
func (c *Client) WithLock(ctx context.Context, name string, ttl time.Duration, work func(context.Context, *Lock) error) (err error) {
	l, err := c.Lock(ctx, name, ttl)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil && ctx.Err() != nil && l.Held() {
			l.startRelease().waitBriefly()
		} else if failure := l.Release(ctx); failure != nil {
			err = errors.Join(err, failure)
		}
	}()
	held, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.ctx, func() { cancel(l.lost()) })()
	return work(held, l)
}

// Campaign is like [Client.Lock], for the leadership of an election. Observers see the value.
func (c *Client) Campaign(ctx context.Context, name string, value []byte, ttl time.Duration) (*Lock, error) {
	return c.acquire(ctx, electionPrefix(name), value, ttl, true)
}

// Leader returns the key of an election's leader, or nil. Its CreateRevision is the fencing token.
func (c *Client) Leader(ctx context.Context, name string) (*Item, error) {
	queue, _, err := c.readQueue(ctx, electionPrefix(name))
	if len(queue) == 0 {
		return nil, err
	}
	return &queue[0], nil
}

// Observe yields the current leader or nil, and again after each change. A brief leadership may be skipped. The sequence
// ends only with an error.
func (c *Client) Observe(ctx context.Context, name string) iter.Seq2[*Item, error] {
	return func(yield func(*Item, error) bool) {
		for last := uint64(math.MaxUint64); ; {
			queue, next, err := c.readQueue(ctx, electionPrefix(name))
			if err == nil {
				leader, revision := (*Item)(nil), uint64(0)
				if len(queue) > 0 {
					leader, revision = &queue[0], queue[0].Revision
				}
				if revision != last && !yield(leader, nil) {
					return
				}
				last, err = revision, awaitChange(c.WatchPrefix(ctx, electionPrefix(name), next))
			}
			if err != nil {
				yield(nil, err)
				return
			}
		}
	}
}

// Guard returns a comparison that holds only as long as the lock does.
func (l *Lock) Guard() Compare { return CompareCreateRevision(l.Key, "=", l.FencingToken) }

// Proclaim replaces the value that the observers of an election see.
func (l *Lock) Proclaim(ctx context.Context, value []byte) error {
	result, err := l.client.Txn(ctx, Txn{If: []Compare{l.Guard()}, Then: []Op{OpPut(l.Key, value, WithLease(l.ID))}})
	if err == nil && !result.Succeeded {
		return l.lost()
	}
	return err
}

func (c *Client) acquire(ctx context.Context, prefix string, value []byte, ttl time.Duration, waits bool) (*Lock, error) {
	lease, err := c.Lease(ctx, ttl)
	if err != nil {
		return nil, err
	}
	l := &Lock{Lease: lease, Key: prefix + lease.ID}
	if err = l.wait(ctx, prefix, value, waits); !l.Held() {
		err = l.lost()
	}
	if err == nil {
		return l, nil
	}
	l.startRelease().waitBriefly()
	return nil, err
}

func (l *Lock) wait(ctx context.Context, prefix string, value []byte, waits bool) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	if l.FencingToken, err = l.client.Put(ctx, l.Key, value, WithLease(l.ID), IfAbsent()); err != nil {
		return err
	}
	l.lockKey.Store(&l.Key)
	for {
		queue, next, err := l.client.readQueue(ctx, prefix)
		place := slices.IndexFunc(queue, func(item Item) bool { return item.Key == l.Key })
		if err != nil || place == 0 {
			return err
		}
		if place < 0 {
			return l.lost()
		}
		if !waits {
			return locked()
		}
		if err := awaitChange(l.client.Watch(ctx, queue[place-1].Key, next)); err != nil {
			return err
		}
	}
}

// readQueue returns the holder and the waiters in order, and the option with which a watch misses no change of them.
func (c *Client) readQueue(ctx context.Context, prefix string) (queue []Item, next Option, err error) {
	ctx = withDeadline(ctx, c.deadline(ctx))
	revision, err := c.Revision(ctx, prefix)
	if err != nil {
		return nil, nil, err
	}
	for item, err := range c.Scan(ctx, prefix) {
		if err != nil {
			return nil, nil, err
		}
		if leaseID.MatchString(item.Key[len(prefix):]) {
			queue = append(queue, item)
		}
	}
	slices.SortFunc(queue, func(a, b Item) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) })
	return queue, FromRevision(revision + 1), nil
}

// awaitChange waits until the keys have changed, or may have.
func awaitChange(events iter.Seq2[Event, error]) error {
	for _, err := range events {
		if !errors.Is(err, ErrHistoryTrimmed) {
			return err
		}
	}
	return nil
}

func locked() error { return &Error{"locked", "the lock is taken", AppliedNo, ErrLocked, nil} }

func lockPrefix(name string) string { return "lock/" + name + "/" }

func electionPrefix(name string) string { return "election/" + name + "/" }
