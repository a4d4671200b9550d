package capacity

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"conuredb/conformance/internal/cluster"
)

var storeSize = regexp.MustCompile(`store +([0-9.]+) MiB`)

// TestSpace prints the bytes per key that etcd uses, and that ConureDB uses after importing its snapshot.
func TestSpace(t *testing.T) {
	for _, size := range []int{100, 300, 500, 1000, 1300, 1500, 1900, 2000, 2500, 3000, 4000, 4200, 5500, 6000, 6045, 6500, 8000, 10000, 14000, 16384, 32768} {
		t.Run(strconv.Itoa(size), func(t *testing.T) {
			etcd := cluster.Start(t, cluster.Options{System: cluster.Etcd, Nodes: 1}).Nodes[0]
			// Random values do not compress, so the table compares the layouts of the pages.
			count, value := 32<<20/(size+100), make([]byte, size)
			_, _ = rand.Read(value)
			putAll(t, etcd.Admin(), count, func(i int) clientv3.Op {
				return clientv3.OpPut(fmt.Sprintf("/registry/pods/default/web-%08x", uint32(i)*2654435761), string(value))
			})
			imported := importedBytes(t, etcd.Admin())
			status, err := etcd.Admin().Status(t.Context(), etcd.URL)
			require.NoError(t, err)
			used, keys := float64(status.DbSizeInUse), float64(count)
			t.Logf("| %d | %.0f / %.0f | %.2f |", size, imported/keys, used/keys, used/imported)
		})
	}
}

func importedBytes(t *testing.T, etcd *clientv3.Client) float64 {
	snapshot, err := etcd.Snapshot(t.Context())
	require.NoError(t, err)
	content, err := io.ReadAll(snapshot)
	require.NoError(t, err)
	dryRun := exec.Command(cluster.Program(t, "CONFORMANCE_CONURE_DB"), "etcd", "--dry-run", "etcd.db")
	dryRun.Dir = t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dryRun.Dir, "etcd.db"), content, 0o600))
	report, err := dryRun.CombinedOutput()
	require.NoError(t, err, string(report))
	mib, err := strconv.ParseFloat(string(storeSize.FindSubmatch(report)[1]), 64)
	require.NoError(t, err)
	return mib * (1 << 20)
}

// putAll executes count puts, in transactions that stay below the default size limit.
func putAll(t *testing.T, client *clientv3.Client, count int, put func(int) clientv3.Op) {
	const batch = 32
	for first := 0; first < count; first += batch {
		var puts []clientv3.Op
		for i := first; i < min(first+batch, count); i++ {
			puts = append(puts, put(i))
		}
		require.NoError(t, cluster.Retry(t.Context(), func(ctx context.Context) error {
			_, err := client.Txn(ctx).Then(puts...).Commit()
			return err
		}))
	}
}
