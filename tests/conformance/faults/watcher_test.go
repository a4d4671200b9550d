package faults

import (
	"context"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"conuredb/conformance/internal/check"
	"conuredb/conformance/internal/cluster"
)

const (
	progressInterval = 250 * time.Millisecond
	// maxWatchTime is long enough that most faults hit a watch, which the client library resumes.
	maxWatchTime = 20 * time.Second
)

// A watcher follows a prefix for the whole run. From time to time it cancels its watch and
// starts another after the last revision that it received.
type watcher struct {
	endpoint string
	position atomic.Int64
	watches  []*check.Watch
}

// startWatchers starts watchers that share one stream of a client, and requests progress on it.
func (w *workload) startWatchers(client *clientv3.Client, newRandom func() *rand.Rand) {
	for _, prefix := range []string{cluster.AppPrefix, kvPrefix, key(0)} {
		watcher, random := &watcher{endpoint: client.Endpoints()[0]}, newRandom()
		watcher.position.Store(firstRevision - 1)
		w.watchers = append(w.watchers, watcher)
		w.watching.Go(func() {
			for sleep(w.watching.ctx, time.Duration(random.IntN(200))*time.Millisecond) {
				watch := &check.Watch{Prefix: prefix, Start: watcher.position.Load() + 1, PrevKV: random.IntN(2) == 0}
				watcher.watches = append(watcher.watches, watch)
				w.follow(client, watcher, watch, time.Duration(random.Int64N(int64(maxWatchTime))))
			}
		})
	}
	w.watching.Go(func() {
		for sleep(w.watching.ctx, progressInterval) {
			_ = client.RequestProgress(w.watching.ctx) // It fails while the stream is being replaced.
		}
	})
}

// follow records one watch for a duration. The test fails if the server ends the watch earlier.
func (w *workload) follow(client *clientv3.Client, watcher *watcher, watch *check.Watch, duration time.Duration) {
	ctx, cancel := context.WithTimeout(w.watching.ctx, duration)
	defer cancel()
	options := []clientv3.OpOption{clientv3.WithPrefix(), clientv3.WithRev(watch.Start), clientv3.WithProgressNotify()}
	if watch.PrevKV {
		options = append(options, clientv3.WithPrevKV())
	}
	var err error
	for response := range client.Watch(ctx, watch.Prefix, options...) {
		if err = response.Err(); err != nil {
			break
		}
		watch.Responses = append(watch.Responses, check.NewResponse(response, w.now()))
		watcher.position.Store(watch.Position())
	}
	if ctx.Err() == nil {
		w.t.Errorf("%v: %s ended the watch of %q at revision %d: %v", w.now(), watcher.endpoint, watch.Prefix, watch.Position(), err)
		sleep(ctx, time.Second)
	}
}

// logCancellations makes a client log why the server cancels a watch. The library drops the reason.
func (w *workload) logCancellations(config clientv3.Config) clientv3.Config {
	intercept := func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		stream, err := open(ctx, desc, conn, method, options...)
		if err != nil {
			return nil, err
		}
		return cancellationLogger{stream, w}, nil
	}
	config.DialOptions = append(config.DialOptions, grpc.WithChainStreamInterceptor(intercept))
	return config
}

type cancellationLogger struct {
	grpc.ClientStream
	*workload
}

func (l cancellationLogger) RecvMsg(message any) error {
	err := l.ClientStream.RecvMsg(message)
	// This is the reason that etcd and ConureDB give when the client itself has canceled.
	const requested = "etcdserver: watch canceled"
	if response, ok := message.(*pb.WatchResponse); ok && response.CancelReason != "" && response.CancelReason != requested {
		l.t.Logf("%v: the server canceled a watch: %s", l.now(), response.CancelReason)
	}
	return err
}

// slowestWatcher returns the revision that all watchers have reached.
func (w *workload) slowestWatcher() int64 {
	slowest := int64(math.MaxInt64)
	for _, watcher := range w.watchers {
		slowest = min(slowest, watcher.position.Load())
	}
	return slowest
}
