// Package scenarios uses three-node clusters through etcd's Go client, as applications do.
//
// Each scenario runs against etcd first, which shows that it expects the right thing, and then
// against ConureDB. It runs once for each kind of leader change, each time on a fresh cluster.
package scenarios

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conuredb/conformance/internal/check"
	"conuredb/conformance/internal/cluster"
)

// maxTxnOps leaves room below etcd's limit of 128 operations for the marker key that commit adds.
const maxTxnOps = 100

// A variant says where the clients of a scenario connect, and what happens to the leader.
type variant struct {
	name     string
	atLeader bool
	change   func(*scenario)
	// long variants are left out by -short.
	long bool
}

var variants = []variant{
	{name: "steady", change: func(*scenario) {}, long: true},
	{name: "own_leader_killed", atLeader: true, change: (*scenario).killLeader},
	{name: "remote_leader_killed", change: (*scenario).killLeader, long: true},
	{name: "leader_moved", atLeader: true, change: (*scenario).moveLeader, long: true},
}

// A scenario is one run of a test.
type scenario struct {
	*testing.T
	ctx     context.Context
	cluster *cluster.Cluster
	variant variant
	// home is the node at which the clients under test start.
	home *cluster.Node
	// admin prepares and verifies data. It uses all nodes.
	admin   *clientv3.Client
	clients []*clientv3.Client
	commits atomic.Int64
}

// run runs body for each variant and system. The body calls changeLeader once.
func run(t *testing.T, options cluster.Options, body func(*scenario)) {
	t.Parallel()
	for _, v := range variants {
		if v.long && testing.Short() {
			continue
		}
		t.Run(v.name, func(t *testing.T) {
			for _, system := range cluster.Systems(t, cluster.Etcd, cluster.ConureDB) {
				t.Run(string(system), func(t *testing.T) {
					options := options
					options.System, options.Nodes = system, 3
					if system == cluster.Etcd {
						// See TestManyLeases.
						options.Relays, options.PeerDelay = false, 0
					}
					body(newScenario(t, cluster.Start(t, options), v))
				})
			}
		})
	}
}

func newScenario(t *testing.T, c *cluster.Cluster, v variant) *scenario {
	ctx, cancel := context.WithTimeout(t.Context(), 3*cluster.Timeout)
	t.Cleanup(cancel)
	s := &scenario{T: t, ctx: ctx, cluster: c, variant: v, home: c.Leader(), admin: c.Client(c.Config(c.Nodes...))}
	if !v.atLeader {
		s.home = c.Others(s.home)[0]
	}
	return s
}

// size returns short if the tests run with -short, and full otherwise.
func size(short, full int) int {
	if testing.Short() {
		return short
	}
	return full
}

// config returns the configuration of a client of the home node.
func (s *scenario) config() clientv3.Config { return s.cluster.Config(s.home) }

// client connects a client to the home node.
func (s *scenario) client() *clientv3.Client { return s.connect(s.config()) }

// connect connects a client, which learns the other endpoints only when the leader changes.
// This ensures that its streams are on the home node at that moment.
func (s *scenario) connect(config clientv3.Config) *clientv3.Client {
	client := s.cluster.Client(config)
	s.clients = append(s.clients, client)
	return client
}

// changeLeader does what the variant says, and returns when the cluster has a leader again.
func (s *scenario) changeLeader() {
	announce := func(byPassword bool) {
		for _, client := range s.clients {
			if byPassword == (client.Username != "") {
				client.SetEndpoints(cluster.URLs(s.cluster.Nodes)...)
			}
		}
	}
	announce(false)
	s.variant.change(s)
	s.cluster.Leader()
	// The library logs in before it resumes a watch, and gives the watch up if etcd fails that login
	// with "leader changed". These clients therefore reconnect only after the election.
	announce(true)
}

// currentLeader returns the leader, after undoing an election that a busy machine may have caused.
func (s *scenario) currentLeader() *cluster.Node {
	if s.variant.atLeader {
		s.cluster.MoveLeader(s.home)
	} else if s.cluster.Leader() == s.home {
		s.cluster.MoveLeader(s.cluster.Others(s.home)[0])
	}
	return s.cluster.Leader()
}

func (s *scenario) killLeader() { s.currentLeader().Kill() }
func (s *scenario) moveLeader() { s.cluster.MoveLeader(s.cluster.Others(s.currentLeader())[0]) }

// must stops the scenario on an error.
func (s *scenario) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// retry repeats an idempotent request until it succeeds, and returns its response.
func retry[T any](s *scenario, request func(context.Context) (T, error)) T {
	s.Helper()
	var response T
	s.must(cluster.Retry(s.ctx, func(ctx context.Context) (err error) {
		response, err = request(ctx)
		return err
	}))
	return response
}

func (s *scenario) get(kv clientv3.KV, key string, options ...clientv3.OpOption) *clientv3.GetResponse {
	s.Helper()
	return retry(s, func(ctx context.Context) (*clientv3.GetResponse, error) { return kv.Get(ctx, key, options...) })
}

func (s *scenario) put(kv clientv3.KV, key, value string, options ...clientv3.OpOption) {
	s.Helper()
	retry(s, func(ctx context.Context) (*clientv3.PutResponse, error) { return kv.Put(ctx, key, value, options...) })
}

func (s *scenario) grant(lessor clientv3.Lease, ttl int64) clientv3.LeaseID {
	s.Helper()
	return retry(s, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) { return lessor.Grant(ctx, ttl) }).ID
}

// expectValue verifies the value of a key by a linearizable read.
func (s *scenario) expectValue(kv clientv3.KV, key, want string) {
	s.Helper()
	if kvs := s.get(kv, key).Kvs; len(kvs) != 1 || string(kvs[0].Value) != want {
		s.Fatalf("%s is %v, want the value %q", key, kvs, want)
	}
}

// commit applies a transaction exactly once, even if it has to be retried, and returns its revision.
func (s *scenario) commit(ops ...clientv3.Op) int64 {
	s.Helper()
	revision, err := s.tryCommit(s.ctx, ops...)
	s.must(err)
	return revision
}

func (s *scenario) tryCommit(ctx context.Context, ops ...clientv3.Op) (revision int64, err error) {
	marker := fmt.Sprint("commit/", s.commits.Add(1))
	err = cluster.Retry(ctx, func(ctx context.Context) error {
		response, err := s.admin.Txn(ctx).
			If(clientv3.Compare(clientv3.Version(marker), "=", 0)).
			Then(append([]clientv3.Op{clientv3.OpPut(marker, "")}, ops...)...).
			Else(clientv3.OpGet(marker)).
			Commit()
		if err != nil {
			return err
		}
		if revision = response.Header.Revision; !response.Succeeded {
			revision = response.Responses[0].GetResponseRange().Kvs[0].ModRevision
		}
		return nil
	})
	return revision, err
}

// inBackground repeats step in several goroutines until the returned function is called.
// That function waits for the steps in progress. An error stops its goroutine and fails the test.
func (s *scenario) inBackground(goroutines int, step func(goroutine int) error) (stop func()) {
	var stopped atomic.Bool
	var wg sync.WaitGroup
	for i := range goroutines {
		wg.Go(func() {
			for !stopped.Load() {
				if err := step(i); err != nil {
					s.Error(err)
					return
				}
			}
		})
	}
	stop = func() {
		stopped.Store(true)
		wg.Wait()
	}
	s.Cleanup(stop)
	return stop
}

// awaitCount waits until a counter has grown by count.
func (s *scenario) awaitCount(what string, counter *atomic.Int64, count int64) {
	s.Helper()
	target := counter.Load() + count
	cluster.Eventually(s, "waiting for "+what, func(context.Context) error {
		if s.Failed() {
			s.FailNow()
		}
		if missing := target - counter.Load(); missing > 0 {
			return fmt.Errorf("%d of %d are missing", missing, count)
		}
		return nil
	})
}

// receive returns the next value of a channel.
func receive[T any](s *scenario, what string, channel <-chan T) T {
	s.Helper()
	select {
	case value, open := <-channel:
		if !open {
			s.Fatalf("waiting for %s: the channel was closed", what)
		}
		return value
	case <-time.After(cluster.Timeout):
		s.Fatalf("waiting for %s: timed out", what)
		panic("unreachable")
	}
}

// A watch is a watch of a prefix that records what it delivers.
type watch struct {
	check.Watch
	scenario  *scenario
	responses clientv3.WatchChan
}

// watch starts a watch, and returns when the server has created it.
func (s *scenario) watch(watcher clientv3.Watcher, prefix string, start int64, options ...clientv3.OpOption) *watch {
	options = append(options, clientv3.WithPrefix(), clientv3.WithRev(start))
	return &watch{check.Watch{Prefix: prefix, Start: start}, s, watcher.Watch(s.ctx, prefix, options...)}
}

// next records and returns the next response.
func (w *watch) next() check.Response {
	w.scenario.Helper()
	response := receive(w.scenario, "the watch of "+w.Prefix, w.responses)
	if err := response.Err(); err != nil {
		w.scenario.Fatalf("the watch of %s ended: %v", w.Prefix, err)
	}
	w.Responses = append(w.Responses, check.NewResponse(response, 0))
	return w.Responses[len(w.Responses)-1]
}

// expect verifies that the next response holds count events, all of one revision.
// A response may hold further revisions, so the caller writes no other before this returns.
func (w *watch) expect(revision int64, count int) []check.Event {
	w.scenario.Helper()
	response := w.next()
	if len(response.Events) != count || response.Events[0].Revision != revision || response.Position() != revision {
		w.scenario.Fatalf("the watch of %s delivered %d events up to revision %d, want %d of revision %d",
			w.Prefix, len(response.Events), response.Position(), count, revision)
	}
	return response.Events
}

// awaitRevision records responses until an event or a progress notification has reached a revision.
func (w *watch) awaitRevision(revision int64) {
	w.scenario.Helper()
	for deadline := time.Now().Add(cluster.Timeout); w.Position() < revision; w.next() {
		if time.Now().After(deadline) {
			w.scenario.Fatalf("the watch of %s stays at revision %d of %d", w.Prefix, w.Position(), revision)
		}
	}
}
