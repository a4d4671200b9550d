package upstream

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap/zaptest"
)

const (
	leaderKills     = 3
	trafficInterval = 2 * time.Second
)

var isolatedBin = flag.String("isolated-bin", "", "the folder of the binaries, once the test runs in its namespace")

// TestRobustness runs the traffic of etcd's robustness tests through leader kills, and then their linearizability
// validator. Their validators of watches and stale reads need etcd's write-ahead log; ../faults covers watches.
func TestRobustness(t *testing.T) {
	if *isolatedBin == "" {
		program, err := os.Executable()
		require.NoError(t, err)
		log := runIsolated(t, program, t.Name(), "-isolated-bin="+filepath.Join(checkout(t), "bin"))
		t.Logf("%s", regexp.MustCompile(`\S+: \d+ operations are linearizable`).FindAll(log, -1))
		return
	}
	e2e.BinPath.Etcd, e2e.BinPath.Etcdctl = filepath.Join(*isolatedBin, "etcd"), filepath.Join(*isolatedBin, "etcdctl")
	// Without that log, the validator must try both outcomes of every abandoned write, which takes exponential time.
	traffic.RequestTimeout = 10 * time.Second
	for name, load := range map[string]traffic.Traffic{
		"Put": traffic.EtcdPut, "PutDeleteLease": traffic.EtcdPutDeleteLease, "Kubernetes": traffic.Kubernetes,
	} {
		t.Run(name, func(t *testing.T) { checkLinearizable(t, load) })
	}
}

func checkLinearizable(t *testing.T, load traffic.Traffic) {
	logger := zaptest.NewLogger(t)
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithClusterSize(3))
	require.NoError(t, err)
	defer cluster.Close()
	clients := client.NewSet(identity.NewIDProvider(), time.Now())
	defer clients.Close()

	injected := make(chan report.FailpointInjection, 1)
	go func() {
		defer close(injected)
		time.Sleep(trafficInterval)
		start := time.Since(clients.BaseTime())
		for range leaderKills {
			leader := cluster.Procs[cluster.WaitLeader(t)]
			assert.NoError(t, leader.Kill())
			assert.NoError(t, leader.Wait(t.Context()))
			time.Sleep(trafficInterval)
			assert.NoError(t, leader.Start(t.Context()))
			time.Sleep(trafficInterval)
		}
		injected <- report.FailpointInjection{Name: "KillLeader", Start: start, End: time.Since(clients.BaseTime())}
	}()
	profile := traffic.Profile{KeyValue: &traffic.KeyValueMedium, Compaction: &traffic.CompactionDefault}
	reports := traffic.SimulateTraffic(t.Context(), t, logger, cluster, profile, load, injected, clients)

	config := validate.Config{ExpectRevisionUnique: load.ExpectUniqueRevision()}
	result := validate.ValidateAndReturnVisualize(logger, config, reports, nil, 2*time.Minute)
	require.NoError(t, result.Error())
	require.Equal(t, validate.Success, result.Linearization.Status)
	stats := traffic.CalculateStats(reports, 0, time.Since(clients.BaseTime()))
	t.Logf("%s: %d operations are linearizable", t.Name(), stats.Successes+stats.Failures)
}
