package conuredb

import (
	"context"
	"time"
)

// lane is a set of connections. Each has its own, so a burst of calls cannot delay a keep-alive.
type lane int

const (
	ordinaryLane lane = iota
	keepAliveLane
	releaseLane
	loginLane
)

var laneWidths = [...]int{ordinaryLane: 128, keepAliveLane: 16, releaseLane: 16, loginLane: 1}

// enter waits for a free connection. Unless it fails, the caller must call [Client.exit].
func (c *Client) enter(ctx context.Context, l lane, deadline time.Time) *Error {
	timer := time.NewTimer(time.Until(deadline))
	defer timer.Stop()
	select {
	case c.lanes[l] <- struct{}{}:
		if time.Now().Before(deadline) {
			return nil
		}
		c.exit(l)
	case <-ctx.Done():
		return aborted(ctx.Err())
	case <-timer.C:
	}
	return unavailable("timed out before a connection was free; make fewer calls at once, or raise the timeout")
}

func (c *Client) exit(l lane) { <-c.lanes[l] }

type deadlineKey struct{}

// withDeadline makes several calls share one timeout. Unlike the context's own deadline, it gives [ErrUnavailable].
func withDeadline(ctx context.Context, deadline time.Time) context.Context {
	return context.WithValue(ctx, deadlineKey{}, deadline)
}

// detached returns a context for the work that outlives a call.
func detached(ctx context.Context) context.Context {
	return context.WithValue(context.WithoutCancel(ctx), deadlineKey{}, nil)
}

// deadline returns the end of a call that starts now.
func (c *Client) deadline(ctx context.Context) time.Time {
	if deadline, ok := ctx.Value(deadlineKey{}).(time.Time); ok {
		return deadline
	}
	return time.Now().Add(c.config.Timeout)
}
