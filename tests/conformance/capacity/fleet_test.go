// Package capacity has the measurements behind "Many clients" and "Space" in docs/BENCHMARKS.md.
package capacity

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"conuredb/conformance/internal/cluster"
)

const (
	connections = 9_000
	watches     = 500_000
	leases      = 50_000
	watchedKeys = 5_000
	leaseTTL    = 60 * time.Second
	// phaseTimeout bounds the wait for all clients.
	phaseTimeout = 10 * time.Minute
)

// A fleet is the state that all clients share.
type fleet struct {
	// member is the one to which clients connect.
	member atomic.Pointer[cluster.Node]
	// The number of watches that have been created, and that have seen each round's value.
	created atomic.Int64
	seen    [2]atomic.Int64
	// faults counts cancelled watches, and events that were skipped or repeated.
	faults atomic.Int64
}

// A machine is one client with one connection.
type machine struct {
	*fleet
	leases  []int64
	watches []watch
}

type watch struct {
	key, value        string
	revision, version int64
}

// All clients use the leader. When it is killed, they all move to one other member.
func TestFleetThroughLeaderKill(t *testing.T) {
	for _, system := range cluster.Systems(t, cluster.ConureDB, cluster.Etcd) {
		t.Run(string(system), func(t *testing.T) {
			store := cluster.Start(t, cluster.Options{System: system, Nodes: 3, SameFlags: true})
			leader := store.Leader()
			survivor := store.Others(leader)[0]
			clients := startFleet(t, leader)
			awaitAll(t, &clients.created)
			clients.changeAllKeys(t, 0)
			before := leader.MemoryMiB("VmRSS")

			clients.member.Store(survivor)
			leader.Kill()
			killed := time.Now()
			clients.changeAllKeys(t, 1)
			recovery := time.Since(killed)
			// Only leases that are still being renewed survive this.
			time.Sleep(leaseTTL + leaseTTL/4)
			alive, err := survivor.Admin().Leases(t.Context())
			require.NoError(t, err)
			t.Logf("leader before the kill: %d MiB; survivor: %d MiB, peak %d MiB; all watches current after %.1f s; %d leases alive",
				before, survivor.MemoryMiB("VmRSS"), survivor.MemoryMiB("VmHWM"), recovery.Seconds(), len(alive.Leases))
			require.Equal(t, leases, len(alive.Leases))
			require.Zero(t, clients.faults.Load())
		})
	}
}

func startFleet(t *testing.T, member *cluster.Node) *fleet {
	clients, machines := new(fleet), make([]machine, connections)
	clients.member.Store(member)
	for i := range watches {
		m := &machines[i/(watches/connections)%connections]
		m.watches = append(m.watches, watch{key: watchedKey(i % watchedKeys), revision: 1})
	}
	for i := range leases {
		machines[i%connections].leases = append(machines[i%connections].leases, int64(i+1))
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	starting := make(chan struct{}, 64)
	for _, m := range machines {
		m.fleet = clients
		starting <- struct{}{}
		running.Go(func() {
			for _, id := range m.leases {
				grant := &pb.LeaseGrantRequest{ID: id, TTL: int64(leaseTTL.Seconds())}
				if _, err := pb.NewLeaseClient(member.Admin().ActiveConnection()).LeaseGrant(t.Context(), grant); err != nil {
					t.Error(err)
				}
			}
			<-starting
			for t.Context().Err() == nil {
				m.connect(t.Context())
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	return clients
}

func watchedKey(number int) string { return "/services/" + strconv.Itoa(number) }

// changeAllKeys writes every watched key, and waits until every watch has seen that.
func (f *fleet) changeAllKeys(t *testing.T, round int) {
	putAll(t, f.member.Load().Admin(), watchedKeys, func(i int) clientv3.Op {
		return clientv3.OpPut(watchedKey(i), strconv.Itoa(round))
	})
	awaitAll(t, &f.seen[round])
}

func awaitAll(t *testing.T, count *atomic.Int64) {
	for deadline := time.Now().Add(phaseTimeout); count.Load() < watches; time.Sleep(50 * time.Millisecond) {
		require.True(t, time.Now().Before(deadline), "only %d of %d watches", count.Load(), watches)
	}
}

// connect watches and renews on a new connection, until the watch stream fails.
func (m *machine) connect(ctx context.Context) {
	addr := strings.TrimPrefix(m.member.Load().URL, "http://")
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for ctx.Err() == nil {
			m.renew(ctx, conn)
			time.Sleep(500 * time.Millisecond)
		}
	}()
	m.watch(ctx, conn)
}

// renew renews the leases at the interval of etcd's client, until the stream fails.
func (m *machine) renew(ctx context.Context, conn *grpc.ClientConn) {
	stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(ctx)
	for err == nil {
		for _, id := range m.leases {
			_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv reports the failure.
		}
		for range m.leases {
			if _, err := stream.Recv(); err != nil {
				return
			}
		}
		time.Sleep(leaseTTL / 3)
	}
}

// watch resumes each watch after its last event, as etcd's client does.
func (m *machine) watch(ctx context.Context, conn *grpc.ClientConn) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return
	}
	for i, w := range m.watches {
		create := &pb.WatchCreateRequest{Key: []byte(w.key), StartRevision: w.revision + 1, WatchId: int64(i + 1)}
		_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) // Recv reports the failure.
	}
	for {
		response, err := stream.Recv()
		switch {
		case err != nil:
			return
		case response.Canceled:
			m.faults.Add(1)
		case response.Created:
			m.created.Add(1)
		}
		for _, event := range response.Events {
			w, value := &m.watches[response.WatchId-1], string(event.Kv.Value)
			if event.Kv.Version != w.version+1 {
				m.faults.Add(1)
			}
			// A retried put writes the same value again.
			if value != w.value {
				round, _ := strconv.Atoi(value)
				m.seen[round].Add(1)
			}
			w.value, w.revision, w.version = value, event.Kv.ModRevision, event.Kv.Version
		}
	}
}
