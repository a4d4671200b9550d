package kubernetes

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	etcdk8s "go.etcd.io/etcd/client/v3/kubernetes"
	"k8s.io/apimachinery/pkg/api/apitesting"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/features"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/etcd3"
	suite "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value"
	"k8s.io/apiserver/pkg/util/feature"
	"k8s.io/utils/clock"

	"conuredb/conformance/internal/cluster"
)

const (
	resourcePrefix = "/pods/"
	// valuePrefix is what the transformer puts before each stored value. The suite relies on this one.
	valuePrefix = "test!"
	// compactionKey is where API servers announce compactions to each other.
	compactionKey = "compact_rev_key"
)

var pods = schema.GroupResource{Resource: "pods"}

// A fixture is the API server's storage layer on a fresh node, with the hooks that the suite needs.
type fixture struct {
	storage.Interface
	client      *clientv3.Client
	codec       *faultyCodec
	prefixer    *suite.PrefixTransformer
	transformer *replaceableTransformer
	reads       *suite.KVRecorder
	lists       *suite.KubernetesRecorder
}

func newFixture(t *testing.T, system cluster.System) *fixture {
	node := cluster.Start(t, cluster.Options{System: system, Nodes: 1})
	client, err := etcdk8s.New(node.Config(node.Nodes...))
	must(t, err)
	t.Cleanup(func() { client.Close() })

	f := &fixture{
		client:      client.Client,
		codec:       &faultyCodec{Codec: podCodec(t)},
		prefixer:    suite.NewPrefixTransformer([]byte(valuePrefix), false),
		transformer: &replaceableTransformer{},
		lists:       suite.NewKubernetesRecorder(client.Kubernetes),
	}
	f.reads = suite.NewKVRecorder(client.KV, f.lists)
	client.KV, client.Kubernetes = f.reads, f.lists
	f.transformer.replace(f.prefixer)

	compactor := etcd3.NewCompactor(f.client, 0, clock.RealClock{}, nil)
	t.Cleanup(compactor.Stop)
	// By default a lease outlasts its objects' TTL by a minute, which is longer than the suite waits.
	leases := etcd3.NewDefaultLeaseManagerConfig()
	leases.ReuseDurationSeconds = 1
	versioner := storage.APIObjectVersioner{}
	store, err := etcd3.New(client, compactor, f.codec,
		func() runtime.Object { return &example.Pod{} }, func() runtime.Object { return &example.PodList{} },
		"", resourcePrefix, pods, f.transformer, leases, etcd3.NewDefaultDecoder(f.codec, versioner), versioner)
	must(t, err)
	t.Cleanup(store.Close)
	f.Interface = store
	return f
}

func podCodec(t *testing.T) runtime.Codec {
	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, metav1.SchemeGroupVersion)
	must(t, errors.Join(example.AddToScheme(scheme), examplev1.AddToScheme(scheme)))
	return apitesting.TestCodec(serializer.NewCodecFactory(scheme), examplev1.SchemeGroupVersion)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// UpdatePrefixTransformer implements suite.InterfaceWithPrefixTransformer.
func (f *fixture) UpdatePrefixTransformer(modify suite.PrefixTransformerModifier) (undo func()) {
	return f.transformer.replace(modify(suite.NewPrefixTransformer([]byte(valuePrefix), false)))
}

// UpdateTransformer implements suite.InterfaceWithTransformerOverride.
func (f *fixture) UpdateTransformer(modify suite.TransformerModifier) (undo func()) {
	return f.transformer.replace(modify(*f.transformer.current.Load()))
}

// failTransformer makes all stored values unreadable, or readable again.
func (f *fixture) failTransformer(fail bool) {
	if fail {
		f.transformer.replace(unreadable{f.prefixer})
	} else {
		f.transformer.replace(f.prefixer)
	}
}

// checkStored implements suite.KeyValidation: the key holds a Pod without the fields that are
// derived when it is read.
func (f *fixture) checkStored(ctx context.Context, t *testing.T, key string) {
	response, err := f.client.Get(ctx, key)
	must(t, err)
	if len(response.Kvs) != 1 {
		t.Fatalf("%s is not stored", key)
	}
	var pod example.Pod
	must(t, runtime.DecodeInto(f.codec, bytes.TrimPrefix(response.Kvs[0].Value, []byte(valuePrefix)), &pod))
	if pod.ResourceVersion != "" || pod.SelfLink != "" {
		t.Errorf("%s is stored with the resource version %q and the link %q", key, pod.ResourceVersion, pod.SelfLink)
	}
}

// checkReads implements suite.CallsValidation. The store doubles its page size, up to 10,000,
// until it has seen enough objects, so a server that returns short pages causes extra requests.
func (f *fixture) checkReads(t *testing.T, pageSize, objects uint64) {
	if decoded := f.prefixer.GetReadsAndReset(); decoded != objects {
		t.Errorf("the list decoded %d objects, want %d", decoded, objects)
	}
	want := uint64(1)
	for seen := uint64(1); pageSize > 0 && seen < objects; seen += pageSize {
		pageSize, want = min(2*pageSize, 10_000), want+1
	}
	if requests := f.reads.GetReadsAndReset() + f.reads.GetStreamReadsAndReset(); requests != want {
		t.Errorf("the list took %d requests, want %d", requests, want)
	}
}

// advance implements suite.IncreaseRVFunc.
func (f *fixture) advance(ctx context.Context, t *testing.T) int64 {
	response, err := f.client.Put(ctx, "unrelated", "")
	must(t, err)
	return response.Header.Revision
}

// compact implements suite.Compaction as an API server does it, and waits until the store knows.
func (f *fixture) compact(ctx context.Context, t *testing.T, resourceVersion string) {
	revision, err := strconv.ParseInt(resourceVersion, 10, 64)
	must(t, err)
	announced, err := f.client.Get(ctx, compactionKey)
	must(t, err)
	var version int64
	if len(announced.Kvs) > 0 {
		version = announced.Kvs[0].Version
	}
	_, _, _, err = etcd3.Compact(ctx, f.client, version, revision)
	must(t, err)
	cluster.Eventually(t, "waiting for the store to observe the compaction", func(context.Context) error {
		if feature.DefaultFeatureGate.Enabled(features.ListFromCacheSnapshot) && f.CompactRevision() != revision {
			return errors.New("it has not")
		}
		return nil
	})
}

// keys implements storage.KeysFunc.
func (f *fixture) keys(ctx context.Context) ([]string, error) {
	response, err := f.client.Get(ctx, resourcePrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	var keys []string
	for _, kv := range response.Kvs {
		keys = append(keys, string(kv.Key))
	}
	return keys, nil
}

// A replaceableTransformer lets tests exchange the transformer of a running store.
type replaceableTransformer struct {
	current atomic.Pointer[value.Transformer]
}

func (r *replaceableTransformer) replace(next value.Transformer) (undo func()) {
	previous := r.current.Swap(&next)
	return func() { r.current.Store(previous) }
}

func (r *replaceableTransformer) TransformFromStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, bool, error) {
	return (*r.current.Load()).TransformFromStorage(ctx, data, dataCtx)
}

func (r *replaceableTransformer) TransformToStorage(ctx context.Context, data []byte, dataCtx value.Context) ([]byte, error) {
	return (*r.current.Load()).TransformToStorage(ctx, data, dataCtx)
}

// longLeases grants leases that outlast any test.
type longLeases struct{ clientv3.Lease }

func (l longLeases) Grant(ctx context.Context, ttl int64) (*clientv3.LeaseGrantResponse, error) {
	return l.Lease.Grant(ctx, ttl+3600)
}

var errInjected = errors.New("injected failure")

// unreadable is a transformer whose reads fail.
type unreadable struct{ value.Transformer }

func (unreadable) TransformFromStorage(context.Context, []byte, value.Context) ([]byte, bool, error) {
	return nil, false, errInjected
}

// corruptObjectError returns an error of the unexported type by which etcd3 recognizes corruption.
func corruptObjectError(ctx context.Context) error {
	_, _, err := etcd3.WithCorruptObjErrorHandlingTransformer(unreadable{}).TransformFromStorage(ctx, nil, nil)
	return err
}

// A faultyCodec fails to decode while fail is set.
type faultyCodec struct {
	runtime.Codec
	fail atomic.Bool
}

func (c *faultyCodec) Decode(data []byte, kind *schema.GroupVersionKind, into runtime.Object) (runtime.Object, *schema.GroupVersionKind, error) {
	if c.fail.Load() {
		return nil, nil, errInjected
	}
	return c.Codec.Decode(data, kind, into)
}
