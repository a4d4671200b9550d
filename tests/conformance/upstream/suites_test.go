// Package upstream runs etcd's own suites, tests/common and tests/e2e, with ConureDB as the etcd binary.
//
// The suites use fixed ports, so each test has its own network namespace. excluded.tsv lists those that are not run.
package upstream

import (
	"bytes"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	module    = "go.etcd.io/etcd/tests/v3"
	minPassed = 210
	// The end of a failed test's output that is shown. It includes the logs of all members.
	maxOutputBytes = 64 << 10
)

// The tests that measure delays, and therefore run alone.
var timed = regexp.MustCompile(`^TestWatchDelay`)

func TestSuites(t *testing.T) {
	root, excluded := checkout(t), exclusions(t)
	excludedCount := len(excluded)
	var selected int32
	var passed, skipped, started atomic.Int32
	for _, suite := range []string{"common", "e2e"} {
		dir := filepath.Join(root, "tests", suite)
		program := filepath.Join(dir, "suite")
		output(t, "go", "test", "-c", "-vet=off", "-tags=e2e", "-o", program, module+"/"+suite)
		names := regexp.MustCompile(`(?m)^Test\w+$`).FindAllString(output(t, program, "-test.list=^Test"), -1)
		names = slices.DeleteFunc(names, func(name string) bool {
			defer delete(excluded, suite+"/"+name)
			return excluded[suite+"/"+name]
		})
		selected += int32(len(names))
		t.Run(suite, func(t *testing.T) {
			for _, name := range names {
				t.Run(name, func(t *testing.T) {
					started.Add(1)
					if !timed.MatchString(name) {
						t.Parallel()
					}
					if !hasPassedLeaf(runIsolated(t, program, name), name) {
						skipped.Add(1)
						t.Skip("the test skips itself")
					}
					passed.Add(1)
				})
			}
		})
	}
	t.Logf("%d passed, %d skipped themselves, %d excluded", passed.Load(), skipped.Load(), excludedCount)
	require.Empty(t, slices.Sorted(maps.Keys(excluded)), "excluded.tsv names tests that do not exist")
	if started.Load() == selected {
		require.GreaterOrEqual(t, int(passed.Load()), minPassed)
	}
}

// checkout creates the part of etcd's source tree that the suites expect: bin and tests/fixtures.
func checkout(t *testing.T) string {
	root, tools := t.TempDir(), filepath.Dir(os.Getenv("CONFORMANCE_ETCD"))
	source := strings.TrimSpace(output(t, "go", "list", "-f", "{{.Module.Dir}}", module+"/e2e"))
	require.NoError(t, os.CopyFS(filepath.Join(root, "tests/fixtures"), os.DirFS(filepath.Join(source, "fixtures"))))
	require.NoError(t, os.Mkdir(filepath.Join(root, "bin"), 0o700))
	for name, target := range map[string]string{
		"etcd":    os.Getenv("CONFORMANCE_CONURE_DB"),
		"etcdctl": filepath.Join(tools, "etcdctl"),
		"etcdutl": filepath.Join(tools, "etcdutl"),
	} {
		require.FileExists(t, target, "start these tests with run.sh")
		require.NoError(t, os.Symlink(target, filepath.Join(root, "bin", name)))
	}
	return root
}

func exclusions(t *testing.T) map[string]bool {
	text, err := os.ReadFile("excluded.tsv")
	require.NoError(t, err)
	names := map[string]bool{}
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			name, reason, _ := strings.Cut(line, "\t")
			require.NotEmpty(t, reason, "%s has no reason", name)
			names[name] = true
		}
	}
	return names
}

// runIsolated runs one test, and fails if it does. Its processes end with their PID namespace.
func runIsolated(t *testing.T, program, name string, flags ...string) []byte {
	command := exec.Command("unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child",
		"sh", "-ec", `ip link set lo up; "$@"; exit`, "sh", program, "-test.v", "-test.timeout=10m", "-test.run=^"+name+"$")
	command.Args = append(command.Args, flags...)
	command.Dir = filepath.Dir(program)
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "TMPDIR=" + t.TempDir(), "EXPECT_DEBUG=1"}
	log, err := command.CombinedOutput()
	// The suites also exit with an error if their own goroutines outlive a test that has passed.
	if !regexp.MustCompile(`(?m)^PASS$`).Match(log) {
		t.Fatalf("%v\n%s", err, log[max(0, len(log)-maxOutputBytes):])
	}
	return log
}

// hasPassedLeaf returns whether a test did any work. Go also reports one as passed if all its subtests are skipped.
func hasPassedLeaf(log []byte, name string) bool {
	passes := regexp.MustCompile(`(?m)^ *--- PASS: (`+name+`\S*)`).FindAllSubmatch(log, -1)
	return slices.ContainsFunc(passes, func(pass [][]byte) bool {
		return !bytes.Contains(log, []byte("=== RUN   "+string(pass[1])+"/"))
	})
}

func output(t *testing.T, program string, arguments ...string) string {
	command := exec.Command(program, arguments...)
	command.Stderr = os.Stderr
	text, err := command.Output()
	require.NoError(t, err, "%s %v", program, arguments)
	return string(text)
}
