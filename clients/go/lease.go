package conuredb

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"
)

// leaveTimeout is how long a caller that gives up waits for its release, which then continues in the background.
const leaveTimeout = 500 * time.Millisecond

// Lease is a lease that is renewed in the background until it is released or lost.
type Lease struct {
	ID string

	client  *Client
	ttl     time.Duration
	ctx     context.Context
	cancel  context.CancelCauseFunc
	renewed atomic.Pointer[time.Time] // when the last successful renewal was sent; the server starts counting later
	lockKey atomic.Pointer[string]

	mu         sync.Mutex
	revocation *revocation // the latest
}

// revocation is one attempt to release a lease. The fields below done are final once it is closed.
type revocation struct {
	wasHeld      bool // until the first attempt
	done         chan struct{}
	err          error
	mayBeRevoked bool // by this attempt or an earlier one
}

// Lease grants a lease, and keeps it alive. The context applies only to the grant.
func (c *Client) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	l, sent := &Lease{client: c, ttl: ttl}, time.Now()
	ctx = withDeadline(ctx, c.deadline(ctx))
	l.renewed.Store(&sent)
	err := c.write(ctx, newCall(http.MethodPost, "/leases", url.Values{}, l, WithTTL(ttl)))
	// A failover or the wait for a connection may have used up the time.
	if err == nil && time.Since(sent) > ttl/3 {
		err = l.renew(ctx)
	}
	if err != nil {
		return nil, err
	}
	l.ctx, l.cancel = context.WithCancelCause(detached(ctx))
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
// After any other error, the call can be repeated. The context ends only the wait, and is ignored if it has already ended.
func (l *Lease) Release(ctx context.Context) error {
	r, canceled := l.startRelease(), ctx.Done()
	if !r.wasHeld {
		r.waitBriefly()
		return l.lost()
	}
	if ctx.Err() != nil {
		canceled = nil
	}
	select {
	case <-r.done:
		return r.err
	case <-canceled:
		err := aborted(ctx.Err())
		err.Applied = AppliedUnknown
		return err
	}
}

func (l *Lease) startRelease() *revocation {
	l.mu.Lock()
	defer l.mu.Unlock()
	r := &revocation{wasHeld: l.Held(), done: make(chan struct{})}
	if last := l.revocation; last != nil {
		if !last.hasFailed() {
			return last
		}
		r.wasHeld, r.mayBeRevoked = last.wasHeld, last.mayBeRevoked
	}
	l.end()
	l.revocation = r
	go l.revoke(r)
	return r
}

func (l *Lease) revoke(r *revocation) {
	defer close(r.done)
	var result struct{ Deleted, Revision uint64 }
	request := newCall(http.MethodDelete, "/leases/"+l.ID, nil, &result)
	request.lane = releaseLane
	ctx := withDeadline(detached(l.ctx), l.client.deadline(l.ctx))
	r.err = l.client.write(ctx, request)
	if key := l.lockKey.Load(); r.err == nil && key != nil {
		// The count alone does not tell whether the key was there, because the lease may have others.
		_, err := l.client.Get(ctx, *key, AtRevision(result.Revision-1), func(r *call) { r.lane = releaseLane })
		if result.Deleted == 0 || errors.Is(err, ErrNotFound) {
			r.err = l.lost()
		}
	} else if r.mayBeRevoked && errors.Is(r.err, ErrLeaseLost) {
		r.err = nil
	}
	r.mayBeRevoked = r.mayBeRevoked || request.applied != AppliedNo
}

func (r *revocation) hasFailed() bool {
	select {
	case <-r.done:
		return r.err != nil && !errors.Is(r.err, ErrLeaseLost)
	default:
		return false
	}
}

func (r *revocation) waitBriefly() {
	select {
	case <-r.done:
	case <-time.After(leaveTimeout):
	}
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
	sent, urgent := time.Now(), func(r *call) { r.lane, r.timeout = keepAliveLane, l.ttl/4 }
	err := l.client.send(ctx, newCall(http.MethodPost, "/leases/"+l.ID+"/keepalive", nil, nil, urgent))
	// Deleting the key of a lock also passes the lock on.
	if key := l.lockKey.Load(); err == nil && key != nil {
		_, err = l.client.Get(ctx, *key, urgent)
	}
	if err == nil {
		l.renewed.Store(&sent)
	}
	return err
}
