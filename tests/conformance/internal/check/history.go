// Package check tests recorded histories against etcd's documented API guarantees: strict
// serializability of key-value operations, and the guarantees of watches and leases.
//
// The checkers are pure functions. Times are offsets on one monotonic clock of the test process.
package check

import (
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A Record is the state of a key. The zero value is a key that does not exist.
type Record struct {
	Value                string
	Create, Mod, Version int64
}

// An Event is the change of one key in one revision.
type Event struct {
	Revision int64
	Key      string
	// Record is the new state, which is zero for a delete.
	Record Record
	// Previous is the replaced state, if the watch asked for it.
	Previous Record
}

// Deleted reports whether the event is a delete.
func (e Event) Deleted() bool { return e.Record == Record{} }

// A Log is every event of the store in the order of revisions.
type Log []Event

// CheckLog verifies that the log holds each revision from first to last, and each key once in it.
func CheckLog(log Log, first, last int64) error {
	revision := first - 1
	var keys map[string]bool
	for _, event := range log {
		if event.Revision == revision+1 {
			revision, keys = event.Revision, map[string]bool{}
		}
		if event.Revision != revision || keys == nil {
			return fmt.Errorf("the log goes from revision %d to %d", revision, event.Revision)
		}
		if keys[event.Key] {
			return fmt.Errorf("revision %d changes %q twice", revision, event.Key)
		}
		keys[event.Key] = true
	}
	if revision != last {
		return fmt.Errorf("the log ends at revision %d instead of %d", revision, last)
	}
	return nil
}

// Under returns the events of the keys that have a prefix.
func (log Log) Under(prefix string) Log {
	var events Log
	for _, event := range log {
		if strings.HasPrefix(event.Key, prefix) {
			events = append(events, event)
		}
	}
	return events
}

// A Response is one message of a watch: events, or a progress notification if there are none.
type Response struct {
	Events   []Event
	Progress int64
	Received time.Duration
}

// NewResponse converts a response of etcd's client.
func NewResponse(from clientv3.WatchResponse, received time.Duration) Response {
	response := Response{Received: received}
	if from.IsProgressNotify() {
		response.Progress = from.Header.Revision
	}
	for _, e := range from.Events {
		event := Event{Revision: e.Kv.ModRevision, Key: string(e.Kv.Key), Previous: NewRecord(e.PrevKv)}
		if e.Type == clientv3.EventTypePut {
			event.Record = NewRecord(e.Kv)
		}
		response.Events = append(response.Events, event)
	}
	return response
}

// Position returns the revision up to which the response claims that everything was delivered.
func (r Response) Position() int64 {
	if len(r.Events) == 0 {
		return r.Progress
	}
	return r.Events[len(r.Events)-1].Revision
}

// NewRecord converts a key-value pair of etcd's client, which may be nil.
func NewRecord(kv *mvccpb.KeyValue) Record {
	return Record{string(kv.GetValue()), kv.GetCreateRevision(), kv.GetModRevision(), kv.GetVersion()}
}
