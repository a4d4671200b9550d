package faults

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"conuredb/conformance/internal/check"
)

// keyCount is small, so that requests conflict.
const keyCount = 5

var kinds = []check.Kind{check.Get, check.Get, check.List, check.Snapshot, check.Put, check.Put, check.Swap, check.Swap, check.Delete}

// A requester sends random key-value requests, one at a time.
type requester struct {
	*workload
	client *clientv3.Client
	id     int
	random *rand.Rand
	sent   int
	// seen holds the last mod revision that this client saw for each key.
	seen map[string]int64
	// revision is the last revision that this client saw.
	revision int64
}

func key(number int) string { return fmt.Sprint(kvPrefix, number%keyCount) }

func (r *requester) request() {
	r.sent++
	number := r.random.IntN(keyCount)
	op := check.Op{Kind: kinds[r.random.IntN(len(kinds))], Key: key(number)}
	if op.Kind == check.Put || op.Kind == check.Swap {
		op.Value = fmt.Sprintf("%d-%d", r.id, r.sent)
	}
	if op.Kind == check.Swap {
		op.Other, op.Expect = key(number+1), r.seen[op.Key]
	}
	if op.Kind == check.Snapshot && r.random.IntN(2) == 0 {
		op.Revision = max(1, r.revision-r.random.Int64N(20))
	}
	err := r.record(op)
	if isCompacted(err) && op.Revision >= r.compacted.Load() {
		r.t.Errorf("%+v failed as compacted, but the last compaction was at %d", op, r.compacted.Load())
	}
}

// record sends a request and adds it to the history.
func (r *requester) record(op check.Op) error {
	ctx, cancel := r.requestContext()
	defer cancel()
	op.Client, op.Call = r.id, r.now()
	found, err := r.send(ctx, &op)
	op.Return, op.Outcome = r.now(), outcome(err)
	if err != nil {
		op.Error = err.Error()
	} else {
		r.revision = max(r.revision, op.Revision)
		r.seen[op.Key], op.Found = 0, map[string]check.Record{}
		for _, kv := range found {
			r.seen[string(kv.Key)], op.Found[string(kv.Key)] = kv.ModRevision, check.NewRecord(kv)
		}
	}
	if op.Wrote {
		r.writes.Add(1)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ops = append(r.ops, op)
	return err
}

// send performs a request. It sets op.Revision and op.Wrote, and returns the pairs in the response.
func (r *requester) send(ctx context.Context, op *check.Op) ([]*mvccpb.KeyValue, error) {
	switch op.Kind {
	case check.Put:
		response, err := r.client.Put(ctx, op.Key, op.Value, clientv3.WithPrevKV())
		if err != nil {
			return nil, err
		}
		op.Revision, op.Wrote = response.Header.Revision, true
		if response.PrevKv == nil {
			return nil, nil
		}
		return []*mvccpb.KeyValue{response.PrevKv}, nil
	case check.Delete:
		response, err := r.client.Delete(ctx, op.Key, clientv3.WithPrevKV())
		if err != nil {
			return nil, err
		}
		op.Revision, op.Wrote = response.Header.Revision, response.Deleted > 0
		return response.PrevKvs, nil
	case check.Swap:
		response, err := r.client.Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision(op.Key), "=", op.Expect)).
			Then(clientv3.OpGet(op.Key), clientv3.OpPut(op.Key, op.Value), clientv3.OpPut(op.Other, op.Value)).
			Else(clientv3.OpGet(op.Key)).
			Commit()
		if err != nil {
			return nil, err
		}
		op.Revision, op.Wrote = response.Header.Revision, response.Succeeded
		return response.Responses[0].GetResponseRange().Kvs, nil
	default:
		return r.read(ctx, op)
	}
}

func (r *requester) read(ctx context.Context, op *check.Op) ([]*mvccpb.KeyValue, error) {
	key, options := op.Key, []clientv3.OpOption{clientv3.WithRev(op.Revision)}
	if op.Kind != check.Get {
		key, options = kvPrefix, append(options, clientv3.WithPrefix())
	}
	if op.Kind == check.Snapshot && op.Revision == 0 {
		options = append(options, clientv3.WithSerializable())
	}
	response, err := r.client.Get(ctx, key, options...)
	if err != nil {
		return nil, err
	}
	if op.Revision == 0 {
		op.Revision = response.Header.Revision
	}
	return response.Kvs, nil
}

// outcome separates the errors that promise that a write was not applied from the others.
func outcome(err error) check.Outcome {
	code := status.Code(err)
	if etcdErr, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = etcdErr.Code()
	}
	switch code {
	case codes.OK:
		return check.Done
	case codes.Canceled, codes.DeadlineExceeded, codes.Internal, codes.Unavailable, codes.Unknown:
		if !errors.Is(err, rpctypes.ErrNoLeader) {
			return check.Unknown
		}
	}
	return check.Refused
}
