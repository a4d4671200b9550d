package check

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// The key-value guarantees.
var (
	ErrNotLinearizable = errors.New("history is not linearizable")
	ErrLostWrite       = errors.New("an acknowledged write is not in the log")
	ErrRefusedWrite    = errors.New("a refused write was applied")
	ErrPhantomWrite    = errors.New("the log has a revision that no request explains")
	ErrSnapshotRead    = errors.New("a read differs from the state at its revision")
)

// searchTimeout bounds the search for a linearization. Running out of time is a failure.
const searchTimeout = 2 * time.Minute

// A Kind is a type of request.
type Kind string

const (
	// Get reads Key.
	Get Kind = "get"
	// List reads all keys.
	List Kind = "list"
	// Snapshot reads all keys at Revision, which may be stale: a serializable or historical read.
	Snapshot Kind = "snapshot"
	// Put sets Key to Value.
	Put Kind = "put"
	// Delete deletes Key.
	Delete Kind = "delete"
	// Swap is a transaction. If the mod revision of Key is Expect, it sets Key and Other to Value.
	Swap Kind = "swap"
)

// An Outcome is what the client learned about its request.
type Outcome string

const (
	Done    Outcome = "done"
	Refused Outcome = "refused"
	Unknown Outcome = "unknown"
)

// An Op is a request and its response. Every Value is unique in a history.
type Op struct {
	Client            int
	Kind              Kind
	Key, Other, Value string
	Expect            int64
	Call, Return      time.Duration

	Outcome  Outcome
	Error    string
	Revision int64
	// Wrote is true if the request changed the store.
	Wrote bool
	// Found holds the existing keys that a read returned. For a write it holds the previous
	// state of Key.
	Found map[string]Record

	// recovered is true if the response was lost, and the revision was taken from the log.
	recovered bool
}

// CheckOps verifies that a history on initially empty keys is strictly serializable in the order
// of its revisions, and that the log holds exactly its writes.
//
// If no linearization is found and visualization is not empty, that HTML file shows the history.
func CheckOps(ops []Op, log Log, visualization string) error {
	effective, err := reconcile(ops, log)
	if err != nil {
		return err
	}
	var history []porcupine.Operation
	for _, op := range effective {
		if op.Kind != Snapshot {
			history = append(history, porcupine.Operation{ClientId: op.Client, Input: op, Call: int64(op.Call), Return: int64(op.Return)})
		}
	}
	result, info := porcupine.CheckOperationsVerbose(model, history, searchTimeout)
	if result != porcupine.Ok {
		err := fmt.Errorf("%w (result: %s)", ErrNotLinearizable, result)
		if visualization != "" {
			err = errors.Join(fmt.Errorf("%w; see %s", err, visualization), porcupine.VisualizePath(model, info, visualization))
		}
		return err
	}
	return replay(effective, log)
}

// state is the model of the store. Keys outside the history also use up revisions, so the model
// only knows a lower bound of the current revision.
type state struct {
	revision int64
	records  map[string]Record
}

var model = porcupine.Model{
	Init: func() any { return state{records: map[string]Record{}} },
	Step: func(s, op, _ any) (bool, any) { return s.(state).step(op.(Op)) },
	Equal: func(a, b any) bool {
		return a.(state).revision == b.(state).revision && maps.Equal(a.(state).records, b.(state).records)
	},
	DescribeOperation: func(op, _ any) string { return fmt.Sprintf("%+v", op) },
}

// step reports whether the response of op is possible in this state, and returns the next state.
func (s state) step(op Op) (bool, state) {
	current, exists := s.records[op.Key]
	writes := op.Kind == Put || op.Kind == Delete && exists || op.Kind == Swap && current.Mod == op.Expect
	if op.Wrote != writes || op.Revision < s.revision || writes && op.Revision == s.revision {
		return false, s
	}
	visible := s.records
	if op.Kind != List {
		visible = map[string]Record{}
		if exists {
			visible[op.Key] = current
		}
	}
	if !op.recovered && !maps.Equal(op.Found, visible) {
		return false, s
	}
	next := state{op.Revision, s.records}
	if writes {
		next.records = maps.Clone(s.records)
		apply(next.records, op)
	}
	return true, next
}

// apply makes the changes of a write.
func apply(records map[string]Record, op Op) {
	for _, key := range op.writtenKeys() {
		if op.Kind == Delete {
			delete(records, key)
			continue
		}
		old := records[key]
		records[key] = Record{op.Value, cmp.Or(old.Create, op.Revision), op.Revision, old.Version + 1}
	}
}

func (op Op) writtenKeys() []string {
	if op.Kind == Swap {
		return []string{op.Key, op.Other}
	}
	return []string{op.Key}
}

// reconcile matches the writes with the revisions of the log. It returns the requests that
// completed, and those without a response that the log shows to have been applied.
func reconcile(ops []Op, log Log) ([]Op, error) {
	var effective, unanswered []Op
	acknowledged := map[int64]bool{}
	for _, op := range ops {
		if op.Outcome != Done {
			unanswered = append(unanswered, op)
			continue
		}
		effective = append(effective, op)
		if op.Wrote {
			acknowledged[op.Revision] = true
		}
	}
	// Deletes have no value to identify them. The earliest candidate fits whenever any does.
	slices.SortFunc(unanswered, func(a, b Op) int { return cmp.Compare(a.Call, b.Call) })
	completed := effective
	for i, event := range log {
		if acknowledged[event.Revision] || i > 0 && log[i-1].Revision == event.Revision {
			continue
		}
		at := slices.IndexFunc(unanswered, func(op Op) bool { return op.Outcome == Unknown && op.explains(event) })
		if at < 0 {
			if at = slices.IndexFunc(unanswered, func(op Op) bool { return op.explains(event) }); at >= 0 {
				return nil, fmt.Errorf("%w: %+v as %+v", ErrRefusedWrite, unanswered[at], event)
			}
			return nil, fmt.Errorf("%w: %+v", ErrPhantomWrite, event)
		}
		effective = append(effective, recoverWrite(unanswered[at], event.Revision, completed))
		unanswered = slices.Delete(unanswered, at, at+1)
	}
	return effective, nil
}

func (op Op) explains(event Event) bool {
	if event.Deleted() {
		return op.Kind == Delete && op.Key == event.Key
	}
	return op.Value == event.Record.Value
}

// recoverWrite completes a write whose response was lost. It may have been applied long after the
// client gave up, but not after any response that carries its revision or a later one. This bound
// keeps the search for a linearization short.
func recoverWrite(op Op, revision int64, completed []Op) Op {
	op.Revision, op.Wrote, op.recovered, op.Return = revision, true, true, 1<<62
	for _, other := range completed {
		if other.Revision >= revision && other.Kind != Snapshot {
			op.Return = max(op.Call, min(op.Return, other.Return))
		}
	}
	return op
}

// replay applies the writes in the order of their revisions. It compares their effects with the
// log, and each snapshot read with the state at its revision.
func replay(ops []Op, log Log) error {
	logged := map[int64]map[string]Record{}
	for _, event := range log {
		if logged[event.Revision] == nil {
			logged[event.Revision] = map[string]Record{}
		}
		logged[event.Revision][event.Key] = event.Record
	}
	// A read sees the write of its own revision.
	order := func(op Op) int64 {
		if op.Wrote {
			return 2 * op.Revision
		}
		return 2*op.Revision + 1
	}
	records := map[string]Record{}
	for _, op := range slices.SortedFunc(slices.Values(ops), func(a, b Op) int { return cmp.Compare(order(a), order(b)) }) {
		if op.Kind == Snapshot && !maps.Equal(op.Found, records) {
			return fmt.Errorf("%w: %+v instead of %+v", ErrSnapshotRead, op, records)
		}
		if !op.Wrote {
			continue
		}
		apply(records, op)
		changes := map[string]Record{}
		for _, key := range op.writtenKeys() {
			changes[key] = records[key]
		}
		if !maps.Equal(changes, logged[op.Revision]) {
			return fmt.Errorf("%w: %+v, while the log has %+v", ErrLostWrite, op, logged[op.Revision])
		}
	}
	return nil
}
