package scenarios

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"

	"conuredb/conformance/internal/cluster"
)

// Open-ended ranges, transactions, watches and leases stay inside a namespace.
func TestNamespace(t *testing.T) {
	const prefix = "tenant/"
	run(t, cluster.Options{}, func(s *scenario) {
		client := s.client()
		kv, lessor := namespace.NewKV(client, prefix), namespace.NewLease(client, prefix)
		lease := s.grant(lessor, 60)
		// The neighbors of the namespace in key order.
		start := s.commit(clientv3.OpPut("tenant.", "outside"), clientv3.OpPut("tenant0", "outside", clientv3.WithLease(lease)))
		w := s.watch(namespace.NewWatcher(client, prefix), "", start)
		w.expect(s.commit(clientv3.OpPut(prefix+"a", "1", clientv3.WithLease(lease)), clientv3.OpPut(prefix+"b", "2")), 2)
		s.changeLeader()

		if kvs := s.get(kv, "", clientv3.WithFromKey()).Kvs; len(kvs) != 2 || string(kvs[0].Key) != "a" || string(kvs[1].Key) != "b" {
			s.Fatalf("the namespace holds %v", kvs)
		}
		attached := retry(s, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
			return lessor.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())
		})
		if len(attached.Keys) != 1 || string(attached.Keys[0]) != "a" {
			s.Fatalf("the lease has the keys %q", attached.Keys)
		}
		deleteAll := clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpDelete("", clientv3.WithFromKey())}, nil)
		// The transaction is not retried, so every node must have caught up with the new leader.
		s.cluster.AwaitHealthy()
		response, err := kv.Txn(s.ctx).If(clientv3.Compare(clientv3.Value("b"), "=", "2")).Then(deleteAll).Commit()
		s.must(err)
		for _, event := range w.expect(response.Header.Revision, 2) {
			if !event.Deleted() || event.Key != "a" && event.Key != "b" {
				s.Fatalf("got %+v, want the deletes of a and b", event)
			}
		}
		s.expectValue(client, "tenant.", "outside")
		s.expectValue(client, "tenant0", "outside")
	})
}

// A client that caches a key by leasing it never reads a value that another has replaced.
func TestLeasing(t *testing.T) {
	run(t, cluster.Options{}, func(s *scenario) {
		var caches [2]clientv3.KV
		for i := range caches {
			cache, closeCache, err := leasing.NewKV(s.client(), "owners/")
			s.must(err)
			s.Cleanup(closeCache)
			caches[i] = cache
		}
		for round := range 4 {
			reader, writer, key := caches[round%2], caches[1-round%2], fmt.Sprint("key", round)
			s.commit(clientv3.OpPut(key, "old"))
			s.expectValue(reader, key, "old")
			s.awaitKeys("owners/"+key, 1)
			if round == 2 {
				s.changeLeader()
			}
			s.put(writer, key, "new")
			s.expectValue(reader, key, "new")
			s.expectValue(writer, key, "new")
		}
		retry(s, func(ctx context.Context) (*clientv3.DeleteResponse, error) {
			return caches[0].Delete(ctx, "key", clientv3.WithPrefix())
		})
		for _, cache := range caches {
			if kvs := s.get(cache, "key3").Kvs; len(kvs) != 0 {
				s.Fatalf("a cache still has %v", kvs)
			}
		}
	})
}

// A mirror that is built from a paginated snapshot and a watch, under writes, equals the store.
func TestMirror(t *testing.T) {
	// The syncer reads pages of 1,000 keys.
	const keys = 2500
	key := func(number int64) string { return fmt.Sprintf("data/%04d", number%keys) }
	run(t, cluster.Options{}, func(s *scenario) {
		var puts []clientv3.Op
		for i := range int64(keys) {
			puts = append(puts, clientv3.OpPut(key(i), "initial"))
		}
		for batch := range slices.Chunk(puts, maxTxnOps) {
			s.commit(batch...)
		}
		var writes atomic.Int64
		stop := s.inBackground(1, func(int) error {
			n := writes.Add(1)
			_, err := s.tryCommit(s.ctx, clientv3.OpPut(key(97*n), fmt.Sprint(n)), clientv3.OpDelete(key(97*n+1)))
			return err
		})

		copied := map[string]string{}
		syncer := mirror.NewSyncer(s.client(), "data/", 0)
		pages, errs := syncer.SyncBase(s.ctx)
		for page := range pages {
			for _, kv := range page.Kvs {
				copied[string(kv.Key)] = string(kv.Value)
			}
		}
		s.must(<-errs)
		updates := &watch{scenario: s, responses: syncer.SyncUpdates(s.ctx)}
		s.awaitCount("writes", &writes, 20)
		s.changeLeader()
		s.awaitCount("writes", &writes, 20)
		stop()

		for last := s.commit(clientv3.OpPut(key(0), "last")); updates.Position() < last; {
			for _, event := range updates.next().Events {
				if copied[event.Key] = event.Record.Value; event.Deleted() {
					delete(copied, event.Key)
				}
			}
		}
		stored := map[string]string{}
		for _, kv := range s.get(s.admin, "data/", clientv3.WithPrefix()).Kvs {
			stored[string(kv.Key)] = string(kv.Value)
		}
		if !maps.Equal(copied, stored) {
			s.Fatalf("the mirror (%d keys) differs from the store (%d keys)", len(copied), len(stored))
		}
	})
}

// A client that is given one endpoint learns the others, and survives the loss of the first.
func TestEndpointSync(t *testing.T) {
	run(t, cluster.Options{Secure: true}, func(s *scenario) {
		// Unlike s.client, this client is not told about the other nodes.
		client := s.cluster.Client(s.cluster.WithCertificate(s.config(), cluster.App))
		want := slices.Sorted(slices.Values(cluster.URLs(s.cluster.Nodes)))
		sync := func() {
			s.must(cluster.Retry(s.ctx, client.Sync))
			if got := slices.Sorted(slices.Values(client.Endpoints())); !slices.Equal(got, want) {
				s.Fatalf("the endpoints are %v, want %v", got, want)
			}
		}
		w := s.watch(client, cluster.AppPrefix, s.commit()+1)
		sync()
		s.changeLeader()
		w.expect(s.commit(clientv3.OpPut(cluster.AppPrefix+"key", "value")), 1)
		s.expectValue(client, cluster.AppPrefix+"key", "value")
		sync()
	})
}
