package faults

import (
	"fmt"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conuredb/conformance/internal/check"
)

const leaseTTL = 3 * time.Second

// A leaseHolder uses one lease after the other.
type leaseHolder struct {
	*workload
	client  *clientv3.Client
	id      int
	random  *rand.Rand
	granted int
}

// holdLease attaches two keys to a new lease and renews it a few times, sometimes too late.
// It then revokes the lease or lets it expire.
func (h *leaseHolder) holdLease() {
	lease := check.Lease{TTL: leaseTTL, Renewed: h.now()}
	ctx, cancel := h.requestContext()
	defer cancel()
	grant, err := h.client.Grant(ctx, int64(leaseTTL.Seconds()))
	if err != nil {
		return
	}
	lease.ID = int64(grant.ID)

	h.granted++
	var puts []clientv3.Op
	for _, name := range []string{"a", "b"} {
		key := fmt.Sprintf("%s%d-%d/%s", leasePrefix, h.id, h.granted, name)
		lease.Keys, puts = append(lease.Keys, key), append(puts, clientv3.OpPut(key, "", clientv3.WithLease(grant.ID)))
	}
	_, _ = h.client.Txn(ctx).Then(puts...).Commit() // The log shows whether the keys were attached.

	for range h.random.IntN(5) {
		pause := leaseTTL / 3
		if h.random.IntN(5) == 0 {
			// This renewal races with the expiry.
			pause = leaseTTL + time.Duration(h.random.IntN(400)-100)*time.Millisecond
		}
		if sleep(h.requesters.ctx, pause) {
			h.renew(&lease)
		}
	}
	if h.random.IntN(3) == 0 {
		h.revoke(&lease)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.leases = append(h.leases, lease)
}

func (h *leaseHolder) renew(lease *check.Lease) {
	ctx, cancel := h.requestContext()
	defer cancel()
	sent := h.now()
	if response, err := h.client.KeepAliveOnce(ctx, clientv3.LeaseID(lease.ID)); err == nil {
		lease.Renewed, lease.TTL = sent, time.Duration(response.TTL)*time.Second
	}
}

func (h *leaseHolder) revoke(lease *check.Lease) {
	ctx, cancel := h.requestContext()
	defer cancel()
	lease.RevokeSent = h.now()
	if response, err := h.client.Revoke(ctx, clientv3.LeaseID(lease.ID)); err == nil {
		lease.RevokedAt = response.Header.Revision
	}
}
