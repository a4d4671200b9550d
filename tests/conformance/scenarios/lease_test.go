package scenarios

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conuredb/conformance/internal/cluster"
)

// One client keeps thousands of leases alive on its single keep-alive stream. The delay between
// the nodes is such that a server which commits one keep-alive at a time cannot keep up.
//
// An etcd follower is such a server: it forwards keep-alives one by one. etcd therefore gets fewer
// leases and no delay.
//
// The client repeats every unanswered keep-alive twice a second, so a server that falls behind must
// handle two requests per lease and second to recover. With -short there are few enough leases for
// a debug build on a busy machine to do that.
func TestManyLeases(t *testing.T) {
	const ttl, granters = 15, 100
	run(t, cluster.Options{Relays: true, PeerDelay: 10 * time.Millisecond}, func(s *scenario) {
		client, count := s.client(), size(400, 4000)
		if s.cluster.System == cluster.Etcd {
			count = 200
		}
		var lost atomic.Int64
		hold := func(key string) error {
			var id clientv3.LeaseID
			err := cluster.Retry(s.ctx, func(ctx context.Context) error {
				grant, err := client.Grant(ctx, ttl)
				if err == nil {
					id = grant.ID
					_, err = client.Put(ctx, key, "", clientv3.WithLease(id))
				}
				return err
			})
			if err != nil {
				return err
			}
			renewals, err := client.KeepAlive(s.ctx, id)
			if err != nil {
				return err
			}
			go func() {
				for range renewals {
				}
				lost.Add(1)
			}()
			return nil
		}
		var wg sync.WaitGroup
		for granter := range granters {
			wg.Go(func() {
				for i := granter; i < count; i += granters {
					if err := hold(fmt.Sprint("held/", i)); err != nil {
						s.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
		s.changeLeader()

		// Wait for a new, longer lease to expire. Without keep-alives, all others would be gone by then.
		created := s.commit(clientv3.OpPut("abandoned", "", clientv3.WithLease(s.grant(s.admin, ttl+1))))
		if event := s.watch(s.admin, "abandoned", created+1).next().Events[0]; !event.Deleted() {
			s.Fatalf("got %+v, want the expiry of the abandoned lease", event)
		}
		left := s.get(client, "held/", clientv3.WithPrefix(), clientv3.WithCountOnly()).Count
		if left != int64(count) || lost.Load() != 0 {
			s.Fatalf("%d of %d keys are left, and the client gave up %d leases", left, count, lost.Load())
		}
	})
}
