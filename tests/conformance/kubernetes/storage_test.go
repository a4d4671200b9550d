// Package kubernetes runs the storage tests that Kubernetes exports, each on a fresh node.
package kubernetes

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	etcdfeature "k8s.io/apiserver/pkg/storage/feature"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/component-base/featuregate"
	gatetesting "k8s.io/component-base/featuregate/testing"

	"conuredb/conformance/internal/cluster"
)

// A storageTest is a call of one function of the suite.
type storageTest struct {
	name string
	run  func(context.Context, *testing.T, *fixture)
	// Feature gates are global, so a test that sets any runs alone.
	gates map[featuregate.Feature]bool
}

var storageTests = slices.Concat(basicTests, hookTests, corruptionTests, rangeStreamTests(false), rangeStreamTests(true))

var basicTests = []storageTest{
	plain(suite.RunTestCreateWithTTL),
	plain(suite.RunTestCreateWithKeyExist),
	withoutExpiry(suite.RunTestGet),
	plain(suite.RunTestUnconditionalDelete),
	plain(suite.RunTestConditionalDelete),
	plain(suite.RunTestDeleteWithSuggestion),
	plain(suite.RunTestDeleteWithSuggestionAndConflict),
	plain(suite.RunTestDeleteWithSuggestionOfDeletedObject),
	plain(suite.RunTestValidateDeletionWithSuggestion),
	plain(suite.RunTestValidateDeletionWithOnlySuggestionValid),
	plain(suite.RunTestDeleteWithConflict),
	plain(suite.RunTestPreconditionalDeleteWithSuggestion),
	plain(suite.RunTestPreconditionalDeleteWithOnlySuggestionPass),
	plain(suite.RunTestListPaging),
	plain(suite.RunTestGetListRecursivePrefix),
	plain(suite.RunTestKeySchema),
	plain(suite.RunTestGuaranteedUpdateWithTTL),
	plain(suite.RunTestGuaranteedUpdateWithConflict),
	plain(suite.RunTestGuaranteedUpdateWithSuggestionAndConflict),
	plain(suite.RunTestNamespaceScopedList),
	plain(suite.RunTestWatch),
	plain(suite.RunTestClusterScopedWatch),
	plain(suite.RunTestNamespaceScopedWatch),
	plain(suite.RunTestDeleteTriggerWatch),
	plain(suite.RunTestWatchFromNonZero),
	plain(suite.RunTestDelayedWatchDelivery),
	plain(suite.RunTestWatchContextCancel),
	plain(suite.RunTestWatcherTimeout),
	plain(suite.RunTestWatchDeleteEventObjectHaveLatestRV),
	plain(suite.RunTestWatchInitializationSignal),
	plain(suite.RunSendInitialEventsBackwardCompatibility),
}

var hookTests = []storageTest{
	transforming(suite.RunTestGuaranteedUpdateChecksStoredData),
	transforming(suite.RunTestTransformationFailure),
	transforming(suite.RunTestListResourceVersionMatch),
	transforming(suite.RunTestWatchError),
	transforming(suite.RunWatchErrorIsBlockingFurtherEvents),
	counting(suite.RunTestListContinuation),
	counting(suite.RunTestListPaginationRareObject),
	counting(suite.RunTestListContinuationWithFilter),
	{name: "RunTestCreate", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestCreate(ctx, t, f, f.checkStored)
	}},
	{name: "RunTestGuaranteedUpdate", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestGuaranteedUpdate(ctx, t, f, f.checkStored)
	}},
	{name: "RunTestGetListNonRecursive", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestGetListNonRecursive(ctx, t, f.advance, f)
	}},
	{name: "RunTestCompactRevision", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestCompactRevision(ctx, t, f, f.advance, f.compact)
	}},
	{name: "RunTestListInconsistentContinuation", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestListInconsistentContinuation(ctx, t, f, f.compact)
	}},
	{name: "RunTestStats", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestStats(ctx, t, f, f.codec, f.transformer, false)
	}},
	{name: "RunTestStats,sizes", run: func(ctx context.Context, t *testing.T, f *fixture) {
		must(t, f.EnableResourceSizeEstimation(f.keys))
		suite.RunTestStats(ctx, t, f, f.codec, f.transformer, true)
	}},
	{name: "RunTestWatchFromZero", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestWatchFromZero(ctx, t, f, f.compact)
	}},
	{name: "RunOptionalTestProgressNotify", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunOptionalTestProgressNotify(ctx, t, f, f.advance)
	}},
	{name: "RunTestWatchDispatchBookmarkEvents", run: func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestWatchDispatchBookmarkEvents(ctx, t, f, false)
	}},
}

var corruptionTests = []storageTest{
	unsafeDeletion(true, "RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError", func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestDeleteWithConflictAndMissingExpectedTransformOrDecodeError(ctx, t, f, f.codec.fail.Store)
	}),
	unsafeDeletion(true, "RunTestDeleteExpectedTransformOrDecodeError,transform", func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestDeleteExpectedTransformOrDecodeError(ctx, t, f, f.failTransformer)
	}),
	unsafeDeletion(true, "RunTestDeleteExpectedTransformOrDecodeError,decode", func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestDeleteExpectedTransformOrDecodeError(ctx, t, f, f.codec.fail.Store)
	}),
	unsafeDeletion(true, "RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError", func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestDeleteWithSuggestionAndMissingExpectedTransformOrDecodeError(ctx, t, f)
	}),
	unsafeDeletion(true, "RunTestWatchWithUnsafeDelete", func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestWatchWithUnsafeDelete(ctx, t, f, corruptObjectError(ctx))
	}),
	unsafeDeletion(true, "RunTestGetListWithErrorAggregation", func(ctx context.Context, t *testing.T, f *fixture) {
		f.Interface = etcd3.NewStoreWithUnsafeCorruptObjectDeletion(f.Interface, pods)
		suite.RunTestGetListWithErrorAggregation(ctx, t, f, corruptObjectError(ctx))
	}),
	unsafeDeletion(false, "RunTestGetListWithoutErrorAggregation", func(ctx context.Context, t *testing.T, f *fixture) {
		suite.RunTestGetListWithoutErrorAggregation(ctx, t, f, corruptObjectError(ctx))
	}),
}

// rangeStreamTests returns the tests of lists and initial events, which use Range or RangeStream.
func rangeStreamTests(streaming bool) []storageTest {
	tests := []storageTest{
		{name: "RunTestList", run: func(ctx context.Context, t *testing.T, f *fixture) {
			suite.RunTestList(ctx, t, f, f.compact, false, f.lists)
			if streams := f.reads.GetStreamReadsAndReset(); streaming != (streams > 0) {
				t.Errorf("the lists made %d calls of RangeStream", streams)
			}
		}},
		{name: "RunTestConsistentList", run: func(ctx context.Context, t *testing.T, f *fixture) {
			suite.RunTestConsistentList(ctx, t, f, f.advance, false, true, false)
		}},
		plain(suite.RunWatchSemantics).with(features.ConcurrentWatchObjectDecode, false),
		plain(suite.RunWatchSemantics).with(features.ConcurrentWatchObjectDecode, true),
		plain(suite.RunWatchSemanticInitialEventsExtended),
		plain(suite.RunWatchListMatchSingle),
	}
	for i := range tests {
		tests[i] = tests[i].with(features.EtcdRangeStream, streaming)
	}
	return tests
}

func TestStorage(t *testing.T) {
	// The run against etcd verifies the fixture.
	systems := []cluster.System{cluster.Etcd, cluster.ConureDB}
	if testing.Short() {
		systems = systems[1:]
	}
	for _, system := range cluster.Systems(t, systems...) {
		t.Run(string(system), func(t *testing.T) {
			for _, test := range storageTests {
				t.Run(test.name, func(t *testing.T) {
					if test.gates == nil {
						t.Parallel()
					}
					for gate, enabled := range test.gates {
						gatetesting.SetFeatureGateDuringTest(t, feature.DefaultFeatureGate, gate, enabled)
					}
					test.run(t.Context(), t, newFixture(t, system))
				})
			}
		})
		// The store would hide a missing RangeStream by falling back to Range.
		if !etcdfeature.DefaultFeatureSupportChecker.Supports(storage.RangeStream) {
			t.Errorf("%s does not serve RangeStream", system)
		}
	}
}

// TestNoneIsMissing compares the list above with the calls in Kubernetes' own etcd3 tests, so that
// an upgrade of the module cannot add a test unnoticed.
func TestNoneIsMissing(t *testing.T) {
	dir, err := exec.Command("go", "list", "-f", "{{.Dir}}", "k8s.io/apiserver/pkg/storage/etcd3").Output()
	must(t, err)
	files, err := filepath.Glob(filepath.Join(strings.TrimSpace(string(dir)), "*_test.go"))
	must(t, err)
	theirs, ours := map[string]bool{}, map[string]bool{}
	for _, file := range files {
		source, err := os.ReadFile(file)
		must(t, err)
		for _, call := range regexp.MustCompile(`storagetesting\.(Run\w+)\(ctx, t,`).FindAllSubmatch(source, -1) {
			theirs[string(call[1])] = true
		}
	}
	for _, test := range storageTests {
		function, _, _ := strings.Cut(test.name, ",")
		ours[function] = true
		if !theirs[function] {
			t.Errorf("etcd3 does not call %s", function)
		}
	}
	for function := range theirs {
		if !ours[function] {
			t.Errorf("etcd3 calls %s; add it to storageTests", function)
		}
	}
	t.Logf("%d functions in %d tests", len(ours), len(storageTests))
}

// with returns the test with one more feature gate.
func (test storageTest) with(gate featuregate.Feature, enabled bool) storageTest {
	gates := map[featuregate.Feature]bool{gate: enabled}
	maps.Copy(gates, test.gates)
	return storageTest{fmt.Sprintf("%s,%s=%t", test.name, gate, enabled), test.run, gates}
}

func plain(run func(context.Context, *testing.T, storage.Interface)) storageTest {
	return storageTest{name: nameOf(run), run: func(ctx context.Context, t *testing.T, f *fixture) { run(ctx, t, f) }}
}

// withoutExpiry is for a test that writes an object with a TTL of one second and reads it in
// parallel subtests. These can wait longer than that to be scheduled.
func withoutExpiry(run func(context.Context, *testing.T, storage.Interface)) storageTest {
	return storageTest{name: nameOf(run), run: func(ctx context.Context, t *testing.T, f *fixture) {
		f.client.Lease = longLeases{f.client.Lease}
		run(ctx, t, f)
	}}
}

func transforming(run func(context.Context, *testing.T, suite.InterfaceWithPrefixTransformer)) storageTest {
	return storageTest{name: nameOf(run), run: func(ctx context.Context, t *testing.T, f *fixture) { run(ctx, t, f) }}
}

// counting turns ListFromCacheSnapshot off, because the compactor's reads would be counted too.
func counting(run func(context.Context, *testing.T, storage.Interface, suite.CallsValidation)) storageTest {
	test := storageTest{name: nameOf(run), run: func(ctx context.Context, t *testing.T, f *fixture) { run(ctx, t, f, f.checkReads) }}
	return test.with(features.ListFromCacheSnapshot, false)
}

func unsafeDeletion(enabled bool, name string, run func(context.Context, *testing.T, *fixture)) storageTest {
	return storageTest{name: name, run: run}.with(features.AllowUnsafeMalformedObjectDeletion, enabled)
}

func nameOf(function any) string {
	name := runtime.FuncForPC(reflect.ValueOf(function).Pointer()).Name()
	return name[strings.LastIndex(name, ".")+1:]
}
