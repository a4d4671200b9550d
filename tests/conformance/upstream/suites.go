//go:build suites

package upstream

// These imports keep the dependencies of etcd's suites in go.mod and go.sum.
import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/e2e"
)
