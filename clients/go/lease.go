package conuredb

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"
)

// Lease is a lease that is renewed in the background until it is released or lost.
type Lease struct {
	ID string

	client     *Client
	ttl        time.Duration
	ctx        context.Context
	cancel     context.CancelCauseFunc
	renewed    atomic.Pointer[time.Time] // when the last successful renewal was sent; the server starts counting later
	lockKey    atomic.Pointer[string]
	isReleased atomic.Bool
}

// Lease grants a lease, and keeps it alive. The context applies only to the grant.
func (c *Client) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	l, sent := &Lease{client: c, ttl: ttl}, time.Now()
	l.renewed.Store(&sent)
	err := c.write(ctx, newCall(http.MethodPost, "/leases", url.Values{}, l, WithTTL(ttl)))
	// A failover may have used up the time.
	if err == nil && time.Since(sent) > ttl/3 {
		err = l.renew(ctx)
	}
	if err != nil {
		return nil, err
	}
	l.ctx, l.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	go l.keepAlive()
	return l, nil
}

// Context returns a context that ends when the lease is released or may be lost.
func (l *Lease) Context() context.Context { return l.ctx }

// Held reports whether the lease is certainly alive, unless someone has revoked it since its last renewal.
func (l *Lease) Held() bool {
	if l.timeLeft() <= 0 {
		l.end()
	}
	return l.ctx.Err() == nil
}

// Release revokes the lease, which deletes its keys. It returns [ErrLeaseLost] if the lease may have ended earlier.
// The context must not be that of the lease.
func (l *Lease) Release(ctx context.Context) error {
	if l.isReleased.Swap(true) {
		return nil
	}
	wasHeld := l.Held()
	l.end()
	if err := l.client.write(ctx, newCall(http.MethodDelete, "/leases/"+l.ID, nil, nil)); wasHeld {
		return err
	}
	return l.lost()
}

// timeLeft ends early, to allow for clock drift and for the time that the holder needs to stop.
func (l *Lease) timeLeft() time.Duration { return l.ttl/10*9 - time.Since(*l.renewed.Load()) }

func (l *Lease) end() { l.cancel(l.lost()) }

func (l *Lease) lost() error {
	return &Error{"lease_lost", "lease " + l.ID + " has ended, or could not be renewed in time", AppliedNo, ErrLeaseLost, nil}
}

func (l *Lease) keepAlive() {
	expiry := time.AfterFunc(l.timeLeft(), l.end)
	defer expiry.Stop()
	for l.Held() {
		expiry.Reset(l.timeLeft())
		sleep(l.ctx, max(l.ttl/3-time.Since(*l.renewed.Load()), backoff(1, initialBackoff)))
		if err := l.renew(l.ctx); errors.Is(err, ErrLeaseLost) || errors.Is(err, ErrNotFound) {
			l.end()
		}
	}
}

func (l *Lease) renew(ctx context.Context) error {
	r, sent := newCall(http.MethodPost, "/leases/"+l.ID+"/keepalive", nil, nil), time.Now()
	r.timeout = l.ttl / 4
	err := l.client.send(ctx, r)
	// Deleting the key of a lock also passes the lock on.
	if key := l.lockKey.Load(); err == nil && key != nil {
		_, err = l.client.Get(ctx, *key)
	}
	if err == nil {
		l.renewed.Store(&sent)
	}
	return err
}
