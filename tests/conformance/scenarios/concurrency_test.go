package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"

	"conuredb/conformance/internal/cluster"
)

// session opens a session on a client of its own.
func (s *scenario) session() *concurrency.Session {
	s.Helper()
	client := s.client()
	session, err := concurrency.NewSession(client, concurrency.WithLease(s.grant(client, 60)))
	s.must(err)
	return session
}

// revoke ends a session as the expiry of its lease would.
func (s *scenario) revoke(session *concurrency.Session) {
	s.Helper()
	s.must(cluster.Retry(s.ctx, func(ctx context.Context) error {
		if _, err := s.admin.Revoke(ctx, session.Lease()); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return err
		}
		return nil
	}))
}

// awaitKeys waits until a prefix has count keys.
func (s *scenario) awaitKeys(prefix string, count int) {
	s.Helper()
	cluster.Eventually(s, "waiting for the keys of "+prefix, func(ctx context.Context) error {
		response, err := s.admin.Get(ctx, prefix, clientv3.WithPrefix())
		if err == nil && len(response.Kvs) != count {
			err = fmt.Errorf("there are %d of %d", len(response.Kvs), count)
		}
		return err
	})
}

// A locker acquires the lock "lock" for a session, and returns its key and a way to release it.
type locker func(context.Context, *concurrency.Session) (key string, unlock func(context.Context) error, err error)

func TestMutex(t *testing.T) {
	testLock(t, func(ctx context.Context, session *concurrency.Session) (string, func(context.Context) error, error) {
		mutex := concurrency.NewMutex(session, "lock")
		err := mutex.Lock(ctx)
		return mutex.Key(), mutex.Unlock, err
	})
}

// The Lock service waits on the server, for clients that have no `concurrency` package.
func TestLockService(t *testing.T) {
	testLock(t, func(ctx context.Context, session *concurrency.Session) (string, func(context.Context) error, error) {
		service := v3lockpb.NewLockClient(session.Client().ActiveConnection())
		response, err := service.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("lock"), Lease: int64(session.Lease())}, grpc.WaitForReady(true))
		unlock := func(ctx context.Context) error {
			_, err := service.Unlock(ctx, &v3lockpb.UnlockRequest{Key: response.Key})
			return err
		}
		return string(response.GetKey()), unlock, err
	})
}

// testLock passes a lock through a queue of waiters, by unlocking and by ending sessions.
func testLock(t *testing.T, lock locker) {
	const contenders = 4
	type holder struct {
		session *concurrency.Session
		key     string
		unlock  func(context.Context) error
		err     error
	}
	run(t, cluster.Options{}, func(s *scenario) {
		latecomer := concurrency.NewMutex(s.session(), "lock")
		var holders atomic.Int64
		acquired := make(chan holder, contenders)
		for i := range contenders {
			h := holder{session: s.session()}
			go func() {
				// A wait is interrupted if its node is killed.
				h.err = cluster.Retry(s.ctx, func(context.Context) (err error) {
					h.key, h.unlock, err = lock(s.ctx, h.session)
					return err
				})
				if h.err == nil && holders.Add(1) > 1 {
					h.err = fmt.Errorf("%s got the lock while another session held it", h.key)
				}
				acquired <- h
			}()
			s.awaitKeys("lock/", i+1)
		}
		for i := range contenders {
			h := receive(s, "the lock", acquired)
			s.must(h.err)
			if i == 0 {
				s.changeLeader()
				cluster.Eventually(s, "trying a lock that is held", func(ctx context.Context) error {
					err := latecomer.TryLock(ctx)
					if err == nil {
						s.Fatal("TryLock succeeded")
					} else if errors.Is(err, concurrency.ErrLocked) {
						return nil
					}
					return err
				})
			}
			if first := s.get(s.admin, "lock/", clientv3.WithFirstCreate()...).Kvs; len(first) != 1 || string(first[0].Key) != h.key {
				s.Fatalf("%s got the lock, but the head of the queue is %v", h.key, first)
			}
			holders.Add(-1)
			if i%2 == 0 {
				s.must(cluster.Retry(s.ctx, h.unlock))
			} else {
				s.revoke(h.session)
			}
		}
		s.awaitKeys("lock/", 0)
	})
}

// An observer sees each leader and each proclamation of an election.
func TestElection(t *testing.T) {
	run(t, cluster.Options{}, func(s *scenario) {
		sessions := []*concurrency.Session{s.session(), s.session(), s.session()}
		var candidates []*concurrency.Election
		elected := make(chan int, len(sessions))
		for i, session := range sessions {
			candidate := concurrency.NewElection(session, "election")
			candidates = append(candidates, candidate)
			go func() {
				if cluster.Retry(s.ctx, func(context.Context) error { return candidate.Campaign(s.ctx, fmt.Sprint(i)) }) == nil {
					elected <- i
				}
			}()
			s.awaitKeys("election/", i+1)
		}
		observations := concurrency.NewElection(s.session(), "election").Observe(s.ctx)
		expectObserved := func(want string) {
			if got := string(receive(s, "an observation", observations).Kvs[0].Value); got != want {
				s.Fatalf("observed the leader %q, want %q", got, want)
			}
		}
		nextLeader := func() int {
			leader := receive(s, "a campaign", elected)
			expectObserved(fmt.Sprint(leader))
			if len(elected) > 0 {
				s.Fatalf("candidate %d was elected while %d leads", <-elected, leader)
			}
			return leader
		}

		first := nextLeader()
		s.changeLeader()
		// These requests are not retried, so every node must have caught up with the new leader.
		s.cluster.AwaitHealthy()
		s.must(candidates[first].Proclaim(s.ctx, "still here"))
		expectObserved("still here")
		s.must(candidates[first].Resign(s.ctx))

		second := nextLeader()
		s.revoke(sessions[second])
		nextLeader()
		if err := candidates[second].Proclaim(s.ctx, "deposed"); !errors.Is(err, concurrency.ErrElectionNotLeader) {
			s.Fatalf("a deposed leader's proclamation returned %v", err)
		}
	})
}

// Concurrent transfers between accounts keep their sum, and each commits at most once.
func TestSTM(t *testing.T) {
	const accounts = 4
	isolations := []concurrency.Isolation{concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads}
	run(t, cluster.Options{}, func(s *scenario) {
		client := s.client()
		// A key that does not exist counts as zero.
		add := func(stm concurrency.STM, key string, amount int) {
			value, _ := strconv.Atoi(stm.Get(key))
			stm.Put(key, strconv.Itoa(value+amount))
		}
		var attempts, committed atomic.Int64
		stop := s.inBackground(len(isolations), func(i int) error {
			number := int(attempts.Add(1))
			_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
				add(stm, fmt.Sprint("account/", number%accounts), -number)
				add(stm, fmt.Sprint("account/", (number+1)%accounts), number)
				add(stm, "transfers", 1)
				return nil
			}, concurrency.WithIsolation(isolations[i]), concurrency.WithAbortContext(s.ctx))
			// A transfer that fails during the leader change may or may not have been applied.
			if err == nil {
				committed.Add(1)
			}
			return nil
		})
		s.awaitCount("transfers", &committed, 25)
		s.changeLeader()
		s.awaitCount("transfers", &committed, 25)
		stop()

		sum := func(prefix string) (sum int64) {
			for _, kv := range s.get(client, prefix, clientv3.WithPrefix()).Kvs {
				value, err := strconv.ParseInt(string(kv.Value), 10, 64)
				s.must(err)
				sum += value
			}
			return sum
		}
		if total := sum("account/"); total != 0 {
			s.Errorf("the accounts add up to %d", total)
		}
		if applied := sum("transfers"); applied < committed.Load() || applied > attempts.Load() {
			s.Errorf("%d transfers were applied, %d acknowledged and %d attempted", applied, committed.Load(), attempts.Load())
		}
	})
}
