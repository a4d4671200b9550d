package scenarios

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"conuredb/conformance/internal/check"
	"conuredb/conformance/internal/cluster"
)

// Each of many watches on one stream gets its own events, once.
func TestManyWatches(t *testing.T) {
	run(t, cluster.Options{}, func(s *scenario) {
		client, start := s.client(), s.commit()+1
		var watches []*watch
		for i := range size(1000, 5000) {
			watches = append(watches, s.watch(client, fmt.Sprintf("key/%05d", i), start))
		}
		writeAll := func(value string) {
			for batch := range slices.Chunk(watches, maxTxnOps) {
				var puts []clientv3.Op
				for _, w := range batch {
					puts = append(puts, clientv3.OpPut(w.Prefix, value))
				}
				revision := s.commit(puts...)
				for _, w := range batch {
					if event := w.expect(revision, 1)[0]; event.Key != w.Prefix || event.Record.Value != value {
						s.Fatalf("the watch of %s delivered %+v, want the value %q", w.Prefix, event, value)
					}
				}
			}
		}
		writeAll("before")
		s.changeLeader()
		writeAll("after")
	})
}

// The client reassembles fragments in one buffer per stream, and drops any response between them.
func TestFragments(t *testing.T) {
	const largeKeys, smallWatches, valueBytes = 4, 3, 1_000_000
	run(t, cluster.Options{}, func(s *scenario) {
		config := s.config()
		// The deletion fits only as fragments.
		config.MaxCallRecvMsgSize = 3 * valueBytes
		client, start := s.connect(config), s.commit()+1
		large := s.watch(client, "large/", start, clientv3.WithFragment(), clientv3.WithPrevKV(), clientv3.WithFilterPut())
		var small []*watch
		for range smallWatches {
			small = append(small, s.watch(client, "small", start))
		}
		round := func(letter string) {
			value := strings.Repeat(letter, valueBytes)
			for i := range largeKeys {
				s.commit(clientv3.OpPut(fmt.Sprint("large/", i), value))
			}
			revision := s.commit(clientv3.OpDelete("large/", clientv3.WithPrefix()), clientv3.OpPut("small", letter))
			for _, event := range large.expect(revision, largeKeys) {
				if !event.Deleted() || event.Previous.Value != value {
					s.Fatalf("the event of %s is not a delete with the previous value", event.Key)
				}
			}
			for _, w := range small {
				w.expect(revision, 1)
			}
		}
		round("a")
		s.changeLeader()
		round("b")
	})
}

// Progress notifications under writes are correct bookmarks for a busy, a lagging and an idle watch.
func TestProgressRequests(t *testing.T) {
	const writers = 4
	run(t, cluster.Options{}, func(s *scenario) {
		client, start := s.client(), s.commit()+1
		watches := []*watch{s.watch(client, "key/", start), s.watch(client, "key/0", start), s.watch(client, "idle", start)}

		var writes atomic.Int64
		stopWriting := s.inBackground(writers, func(i int) error {
			_, err := s.tryCommit(s.ctx, clientv3.OpPut(fmt.Sprint("key/", i), fmt.Sprint(writes.Add(1))))
			return err
		})
		s.awaitCount("writes", &writes, 50)
		// Created before the first progress request: etcd may answer an earlier one after `created`,
		// and the client then applies that answer to the new watch too.
		watches = append(watches, s.watch(client, "key/1", start))
		s.inBackground(1, func(int) error {
			time.Sleep(2 * time.Millisecond)
			_ = client.RequestProgress(s.ctx) // It fails while the stream is being replaced.
			return nil
		})
		s.awaitCount("writes", &writes, 100)
		s.changeLeader()
		s.awaitCount("writes", &writes, 100)
		stopWriting()

		// Only a progress notification can report a revision in which no watched key changed.
		last := s.commit()
		for _, w := range watches {
			w.awaitRevision(last)
		}
		log := watches[0].Events()
		if int64(len(log)) != writes.Load() {
			s.Errorf("%d writes caused %d events", writes.Load(), len(log))
		}
		for _, w := range watches {
			if err := check.CheckWatch(&w.Watch, log); err != nil {
				s.Errorf("the watch of %s: %v", w.Prefix, err)
			}
		}
	})
}

// A compaction ends only the watches that need what it discarded, and they report its revision.
func TestCompaction(t *testing.T) {
	run(t, cluster.Options{}, func(s *scenario) {
		client, first := s.client(), s.commit(clientv3.OpPut("key", "1"))
		current := s.watch(client, "key", first)
		current.expect(first, 1)
		second := s.commit(clientv3.OpDelete("key"))
		current.expect(second, 1)
		s.must(cluster.Retry(s.ctx, func(ctx context.Context) error {
			if _, err := client.Compact(ctx, second); !errors.Is(err, rpctypes.ErrCompacted) {
				return err
			}
			return nil
		}))
		// A linearizable read ensures that the node has applied the compaction.
		s.cluster.AwaitHealthy()
		s.changeLeader()

		response := receive(s, "the cancellation", s.watch(client, "key", first).responses)
		if !errors.Is(response.Err(), rpctypes.ErrCompacted) || response.CompactRevision != second {
			s.Fatalf("a watch from revision %d got %+v, want the compact revision %d", first, response, second)
		}
		s.watch(client, "key", second).expect(second, 1)
		current.expect(s.commit(clientv3.OpPut("key", "3")), 1)
	})
}
