package check

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// The lease guarantees.
var (
	ErrExpiredEarly = errors.New("lease expired before its TTL")
	ErrOutlived     = errors.New("key outlived its lease")
	ErrSplitExpiry  = errors.New("the keys of a lease were deleted in different revisions")
)

// A Lease is what the holder of a lease did with it. No other client writes its keys.
type Lease struct {
	ID  int64
	TTL time.Duration
	// Keys are those that the holder tried to attach.
	Keys []string
	// Renewed is when the last successful grant or keep-alive was sent.
	Renewed time.Duration
	// RevokeSent is when the holder first asked for revocation, or zero.
	RevokeSent time.Duration
	// RevokedAt is the revision in the response to a successful revocation, or zero.
	RevokedAt int64
}

// CheckLease verifies a lease that is over. firstSeen holds the time at which each revision
// first reached any client.
//
// The server restarts the TTL after the renewal was sent, and deletes the keys before a client sees
// that. Latency therefore cannot make a correct expiry look early.
func CheckLease(lease Lease, log Log, firstSeen map[int64]time.Duration) error {
	last := map[string]Event{}
	for _, event := range log {
		if slices.Contains(lease.Keys, event.Key) {
			last[event.Key] = event
		}
	}
	var ended int64
	for key, event := range last {
		if !event.Deleted() || lease.RevokedAt != 0 && event.Revision > lease.RevokedAt {
			return fmt.Errorf("%w: the last event of %q is %+v; lease %+v", ErrOutlived, key, event, lease)
		}
		if ended != 0 && ended != event.Revision {
			return fmt.Errorf("%w: %d and %d; lease %+v", ErrSplitExpiry, ended, event.Revision, lease)
		}
		ended = event.Revision
	}
	if ended == 0 {
		return nil
	}
	seen := firstSeen[ended]
	revoked := lease.RevokeSent != 0 && lease.RevokeSent <= seen
	if !revoked && seen < lease.Renewed+lease.TTL {
		return fmt.Errorf("%w: its keys were gone at %v, in revision %d; lease %+v", ErrExpiredEarly, seen, ended, lease)
	}
	return nil
}
