// Package faults injects faults into a three-node cluster with TLS and users while clients record
// what they see through the etcd API. Package check then verifies the records.
//
// The seed determines the faults and the requests, but not their timing.
package faults

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"conuredb/conformance/internal/check"
	"conuredb/conformance/internal/cluster"
)

const (
	// A fault lasts from minFault to maxFault: sometimes shorter than an election, sometimes
	// longer than a lease.
	minFault = 300 * time.Millisecond
	maxFault = leaseTTL + time.Second

	// writesBetweenFaults must be acknowledged before the next fault.
	writesBetweenFaults = 20
)

// A fault is applied to a victim node. One that lasts calls hold to wait for its duration, and is
// then undone.
type fault struct {
	name   string
	inject func(w *workload, victim *cluster.Node, hold func())
}

var faults = []fault{
	{"kill", func(w *workload, victim *cluster.Node, hold func()) {
		victim.Kill()
		hold()
		w.cluster.Launch(victim)
	}},
	{"kill all", func(w *workload, _ *cluster.Node, hold func()) {
		for _, n := range w.cluster.Nodes {
			n.Kill()
		}
		hold()
		for _, n := range w.cluster.Nodes {
			w.cluster.Launch(n)
		}
	}},
	{"pause", func(_ *workload, victim *cluster.Node, hold func()) {
		victim.Pause()
		hold()
		victim.Resume()
	}},
	{"partition", func(w *workload, victim *cluster.Node, hold func()) {
		w.cluster.Isolate(victim)
		w.assertCutOff(victim)
		hold()
		w.cluster.Heal()
	}},
	{"replace", func(w *workload, victim *cluster.Node, _ func()) { w.cluster.Replace(victim) }},
	{"move the leadership away", func(w *workload, victim *cluster.Node, _ func()) {
		w.cluster.MoveLeader(w.cluster.Others(victim)[0])
	}},
	{"compact", func(w *workload, _ *cluster.Node, _ func()) { w.compact() }},
}

func TestFaults(t *testing.T) {
	rounds := uint64(5)
	if testing.Short() {
		rounds = 1
	}
	rounds = cluster.Number(t, "CONFORMANCE_ROUNDS", rounds)
	seed := cluster.Number(t, "CONFORMANCE_SEED", rand.Uint64())
	for _, system := range cluster.Systems(t, cluster.ConureDB) {
		t.Run(string(system), func(t *testing.T) {
			t.Logf("CONFORMANCE_SEED=%d CONFORMANCE_ROUNDS=%d", seed, rounds)
			c := cluster.Start(t, cluster.Options{System: system, Nodes: 3, Secure: true, Relays: true})
			w := startWorkload(t, c, seed)
			random := rand.New(rand.NewPCG(seed, 0))
			for range rounds {
				for _, i := range random.Perm(len(faults)) {
					w.awaitWrites(writesBetweenFaults)
					inject(w, faults[i], random)
				}
			}
			w.awaitWrites(writesBetweenFaults)
			verify(w, w.finish(), seed)
		})
	}
}

func inject(w *workload, f fault, random *rand.Rand) {
	victim, role := w.cluster.Leader(), "leader"
	if pick := random.IntN(6); pick < 2 {
		victim, role = w.cluster.Others(victim)[pick], "follower"
	}
	duration := minFault + time.Duration(random.Int64N(int64(maxFault-minFault)))
	w.t.Logf("%v: %s (%s, the %s)", w.now().Round(time.Millisecond), f.name, victim.Name, role)
	f.inject(w, victim, func() { time.Sleep(duration) })
	w.cluster.AwaitHealthy()
}

// assertCutOff verifies that a partition is in effect: the node cannot serve a linearizable read.
func (w *workload) assertCutOff(n *cluster.Node) {
	ctx, cancel := context.WithTimeout(w.t.Context(), minFault)
	defer cancel()
	if _, err := n.Admin().Get(ctx, kvPrefix); err == nil {
		w.t.Errorf("%s served a linearizable read while it was isolated", n.Name)
	}
}

// compact discards only the history that every watcher has received, so it must not cancel any watch.
func (w *workload) compact() {
	var revision int64
	cluster.Eventually(w.t, "waiting for all watchers to advance", func(context.Context) error {
		if revision = w.slowestWatcher(); revision <= w.compacted.Load() {
			return fmt.Errorf("one is still at revision %d", revision)
		}
		return nil
	})
	w.compacted.Store(revision)
	cluster.Eventually(w.t, "compacting", func(ctx context.Context) error {
		if _, err := w.admin.Compact(ctx, revision); !isCompacted(err) {
			return err
		}
		return nil
	})
	cluster.Eventually(w.t, "reading a compacted revision", func(ctx context.Context) error {
		if _, err := w.admin.Get(ctx, kvPrefix, clientv3.WithRev(revision-1)); revision > 2 && !isCompacted(err) {
			return fmt.Errorf("revision %d is not reported as compacted: %v", revision-1, err)
		}
		return nil
	})
}

func verify(w *workload, lastRevision int64, seed uint64) {
	t := w.t
	// The first watcher follows all keys, so its events serve as the log. The checks below compare
	// that log with what the clients wrote and saw.
	var log check.Log
	for _, watch := range w.watchers[0].watches {
		log = append(log, watch.Events()...)
	}
	if err := check.CheckLog(log, firstRevision, lastRevision); err != nil {
		t.Fatal(err)
	}

	visualization := filepath.Join(os.TempDir(), fmt.Sprintf("conformance-%d.html", seed))
	if err := check.CheckOps(w.ops, log.Under(kvPrefix), visualization); err != nil {
		t.Error(err)
	}

	firstSeen := map[int64]time.Duration{}
	var watches, bookmarks int
	for _, watcher := range w.watchers {
		for _, watch := range watcher.watches {
			watches++
			if err := check.CheckWatch(watch, log); err != nil {
				t.Errorf("watch of %q from revision %d at %s: %v", watch.Prefix, watch.Start, watcher.endpoint, err)
			}
			for _, response := range watch.Responses {
				if len(response.Events) == 0 {
					bookmarks++
				}
				for _, event := range response.Events {
					if seen, ok := firstSeen[event.Revision]; !ok || response.Received < seen {
						firstSeen[event.Revision] = response.Received
					}
				}
			}
		}
	}

	leaseLog := log.Under(leasePrefix)
	for _, lease := range w.leases {
		if err := check.CheckLease(lease, leaseLog, firstSeen); err != nil {
			t.Error(err)
		}
	}

	outcomes := map[check.Outcome]int{}
	for _, op := range w.ops {
		outcomes[op.Outcome]++
	}
	t.Logf("checked %d revisions, requests %v, %d watches with %d progress notifications, %d leases",
		lastRevision, outcomes, watches, bookmarks, len(w.leases))
	if bookmarks == 0 || !slices.ContainsFunc(leaseLog, check.Event.Deleted) {
		t.Error("the run saw no progress notification or no end of a lease, so it checked too little")
	}
}
