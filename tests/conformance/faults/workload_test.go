package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"conuredb/conformance/internal/check"
	"conuredb/conformance/internal/cluster"
)

const (
	kvPrefix    = cluster.AppPrefix + "kv/"
	leasePrefix = cluster.AppPrefix + "lease/"

	// firstRevision is that of the first write to an empty store.
	firstRevision = 2

	// requestTimeout is shorter than most faults, so that clients abandon requests in flight.
	requestTimeout = 2 * time.Second
)

// A workload is the clients of a run and their records.
//
// Each client is tied to one node, so that paused, isolated and new nodes keep getting requests.
type workload struct {
	t       *testing.T
	cluster *cluster.Cluster
	admin   *clientv3.Client
	started time.Time

	requesters, watching *group
	watchers             []*watcher
	writes, compacted    atomic.Int64

	mu     sync.Mutex
	ops    []check.Op
	leases []check.Lease
}

// A group is goroutines that are stopped together.
type group struct {
	sync.WaitGroup
	ctx    context.Context
	cancel context.CancelFunc
}

func newGroup(t *testing.T) *group {
	g := &group{}
	g.ctx, g.cancel = context.WithCancel(t.Context())
	return g
}

func (g *group) stop() {
	g.cancel()
	g.Wait()
}

func startWorkload(t *testing.T, c *cluster.Cluster, seed uint64) *workload {
	w := &workload{t: t, cluster: c, admin: c.Client(c.Config(c.Nodes...)), started: time.Now()}
	w.requesters, w.watching = newGroup(t), newGroup(t)
	// Registered last, so that the goroutines stop before their clients are closed.
	defer t.Cleanup(w.requesters.stop)
	defer t.Cleanup(w.watching.stop)

	var streams uint64
	newRandom := func() *rand.Rand {
		streams++
		return rand.New(rand.NewPCG(seed, streams))
	}
	for i, n := range c.Nodes {
		config := w.logCancellations(c.Config(n))
		byCertificate := c.Client(c.WithCertificate(config, cluster.App))
		byPassword := c.Client(c.WithPassword(config, cluster.App, cluster.Password))
		for j, client := range []*clientv3.Client{byCertificate, byPassword} {
			id := 2*i + j
			requester := &requester{workload: w, client: client, id: id, random: newRandom(), seen: map[string]int64{}}
			w.repeat(newRandom(), requester.request)
			holder := &leaseHolder{workload: w, client: client, id: id, random: newRandom()}
			w.repeat(newRandom(), holder.holdLease)
			w.startWatchers(client, newRandom)
		}
		guest := c.Client(c.WithCertificate(c.Config(n), cluster.Guest))
		w.repeat(newRandom(), func() { w.requestAsGuest(guest) })
	}
	return w
}

// repeat calls step with short pauses until the requesters are stopped.
func (w *workload) repeat(random *rand.Rand, step func()) {
	w.requesters.Go(func() {
		for sleep(w.requesters.ctx, time.Duration(random.IntN(50))*time.Millisecond) {
			step()
		}
	})
}

// requestAsGuest verifies that no node, in any state, serves a user without permissions.
func (w *workload) requestAsGuest(guest *clientv3.Client) {
	for _, op := range []clientv3.Op{clientv3.OpGet(kvPrefix, clientv3.WithPrefix()), clientv3.OpPut(kvPrefix+"guest", "guest")} {
		ctx, cancel := w.requestContext()
		if _, err := guest.Do(ctx, op); err == nil {
			w.t.Errorf("%v: %v served a user without permissions (put: %v)", w.now(), guest.Endpoints(), op.IsPut())
		}
		cancel()
	}
	sleep(w.requesters.ctx, 200*time.Millisecond)
}

func (w *workload) now() time.Duration { return time.Since(w.started) }

func (w *workload) requestContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(w.t.Context(), requestTimeout)
}

func (w *workload) awaitWrites(count int64) {
	target := w.writes.Load() + count
	cluster.Eventually(w.t, "waiting for writes to succeed", func(context.Context) error {
		if missing := target - w.writes.Load(); missing > 0 {
			return fmt.Errorf("%d of %d are missing", missing, count)
		}
		return nil
	})
}

// finish stops the clients once all leases have expired and every watcher has reached the last
// revision, which it returns.
func (w *workload) finish() int64 {
	w.requesters.stop()
	cluster.Eventually(w.t, "waiting for the abandoned leases to expire", func(ctx context.Context) error {
		left, err := w.admin.Get(ctx, leasePrefix, clientv3.WithPrefix())
		if err == nil && left.Count > 0 {
			err = fmt.Errorf("these keys are left: %v", left.Kvs)
		}
		return err
	})
	// The final state of every node is part of the history.
	for i, n := range w.cluster.Nodes {
		reader := &requester{workload: w, client: n.Admin(), id: 2 * i, seen: map[string]int64{}}
		cluster.Eventually(w.t, "reading the final state", func(context.Context) error {
			return reader.record(check.Op{Kind: check.List})
		})
	}
	// etcd sends no progress notification to a watch that starts after the current revision.
	var target int64
	cluster.Eventually(w.t, "waiting for all watchers to catch up", func(ctx context.Context) error {
		put, err := w.admin.Put(ctx, cluster.AppPrefix+"end", "")
		if err != nil {
			return err
		}
		if target == 0 {
			target = put.Header.Revision
		}
		if slowest := w.slowestWatcher(); slowest < target {
			return fmt.Errorf("one is at revision %d of %d", slowest, target)
		}
		return nil
	})
	// The first watcher provides the log, so it must not be behind any other.
	var last int64
	cluster.Eventually(w.t, "waiting for the complete log", func(ctx context.Context) error {
		current, err := w.admin.Get(ctx, kvPrefix)
		if err != nil {
			return err
		}
		if last = current.Header.Revision; w.watchers[0].position.Load() < last {
			return fmt.Errorf("revision %d was not delivered", last)
		}
		return nil
	})
	w.watching.stop()
	return last
}

// sleep waits for a duration, and reports whether ctx is still active.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}

func isCompacted(err error) bool { return errors.Is(err, rpctypes.ErrCompacted) }
