package check

import (
	"errors"
	"slices"
	"testing"
	"time"
)

// The log of the tests: a put, a transaction on two keys, a delete and a put.
var (
	a2 = Event{Revision: 2, Key: "a", Record: Record{"v1", 2, 2, 1}}
	a3 = Event{Revision: 3, Key: "a", Record: Record{"v2", 2, 3, 2}}
	b3 = Event{Revision: 3, Key: "b", Record: Record{"v2", 3, 3, 1}}
	a4 = Event{Revision: 4, Key: "a"}
	b5 = Event{Revision: 5, Key: "b", Record: Record{"v3", 3, 5, 2}}

	goodLog = Log{a2, a3, b3, a4, b5}
)

func expect(t *testing.T, name string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s: got %v, want %v", name, got, want)
	}
}

func TestCheckLog(t *testing.T) {
	expect(t, "complete", CheckLog(goodLog, 2, 5), nil)
	for name, log := range map[string]Log{
		"late start":  {a3, b3, a4, b5},
		"early start": {{Revision: 1, Key: "a"}, a2, a3, b3, a4, b5},
		"gap":         {a2, a4, b5},
		"early end":   {a2, a3, b3, a4},
		"repetition":  {a2, a2, a3, b3, a4, b5},
		"step back":   {a2, a3, a4, b3, b5},
	} {
		if CheckLog(log, 2, 5) == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestCheckWatch(t *testing.T) {
	events := func(events ...Event) Response { return Response{Events: events} }
	progress := func(revision int64) Response { return Response{Progress: revision} }
	from := func(start int64, responses ...Response) Watch { return Watch{Start: start, Responses: responses} }
	after := func(event, previous Event) Event {
		event.Previous = previous.Record
		return event
	}
	wrongValue := a2
	wrongValue.Record.Value = "other"

	for _, c := range []struct {
		name  string
		watch Watch
		want  error
	}{
		{"complete", from(2, events(a2), progress(2), events(a3, b3, a4), progress(4), progress(4), events(b5)), nil},
		{"other order within a revision", from(3, events(b3, a3), events(a4)), nil},
		{"prefix", Watch{Prefix: "b", Start: 2, Responses: []Response{progress(2), events(b3), progress(4)}}, nil},
		{"previous records", Watch{Start: 4, PrevKV: true, Responses: []Response{events(after(a4, a3), after(b5, b3))}}, nil},

		{"reordered", from(2, events(a2), events(a4), events(a3, b3)), ErrOrdered},
		{"repeated", from(2, events(a2), events(a2)), ErrUnique},
		{"gap", from(2, events(a2), events(a4)), ErrReliable},
		{"half a transaction within a response", from(2, events(a2, a3, a4)), ErrReliable},
		{"split transaction", from(2, events(a2, a3), events(b3)), ErrAtomic},
		{"starts late", from(2, events(a3, b3)), ErrResumable},
		{"starts early", from(3, events(a2)), ErrResumable},
		{"progress before its events", from(2, events(a2), progress(3)), ErrBookmarkable},
		{"event after its progress", from(2, progress(2), events(a2)), ErrBookmarkable},
		{"progress behind an event", from(2, events(a2, a3, b3), progress(2)), ErrBookmarkable},
		{"progress behind progress", Watch{Prefix: "c", Start: 2, Responses: []Response{progress(4), progress(3)}}, ErrBookmarkable},
		{"wrong value", from(2, events(wrongValue)), ErrContent},
		{"invented event", from(5, events(b5, Event{Revision: 6, Key: "a"})), ErrContent},
		{"key outside the prefix", Watch{Prefix: "b", Start: 2, Responses: []Response{events(a2)}}, ErrContent},
		{"missing previous record", Watch{Start: 4, PrevKV: true, Responses: []Response{events(a4)}}, ErrContent},
	} {
		expect(t, c.name, CheckWatch(&c.watch, goodLog), c.want)
	}
}

func TestCheckLease(t *testing.T) {
	const s = time.Second
	puts := Log{{Revision: 2, Key: "a", Record: Record{"", 2, 2, 1}}, {Revision: 2, Key: "b", Record: Record{"", 2, 2, 1}}}
	deletes := func(a, b int64) Log {
		return slices.Concat(puts, Log{{Revision: a, Key: "a"}, {Revision: b, Key: "b"}})
	}
	firstSeen := map[int64]time.Duration{2: 1 * s, 3: 10 * s, 4: 11 * s}

	for _, c := range []struct {
		name  string
		lease Lease
		log   Log
		want  error
	}{
		{"expired on time", Lease{Renewed: 5 * s}, deletes(3, 3), nil},
		{"revoked", Lease{Renewed: 8 * s, RevokeSent: 9 * s, RevokedAt: 3}, deletes(3, 3), nil},
		{"never attached", Lease{Renewed: 8 * s}, nil, nil},

		{"expired early", Lease{Renewed: 6 * s}, deletes(3, 3), ErrExpiredEarly},
		{"renewed after its expiry", Lease{Renewed: 12 * s}, deletes(3, 3), ErrExpiredEarly},
		{"expired before its revocation", Lease{Renewed: 8 * s, RevokeSent: 11 * s}, deletes(3, 3), ErrExpiredEarly},
		{"never expired", Lease{}, puts, ErrOutlived},
		{"one key left", Lease{}, deletes(3, 3)[:3], ErrOutlived},
		{"deleted after its revocation", Lease{RevokeSent: 2 * s, RevokedAt: 3}, deletes(4, 4), ErrOutlived},
		{"two revisions", Lease{}, deletes(3, 4), ErrSplitExpiry},
	} {
		c.lease.TTL, c.lease.Keys = 5*s, []string{"a", "b"}
		expect(t, c.name, CheckLease(c.lease, c.log, firstSeen), c.want)
	}
}

// The requests of goodHistory, by position.
const (
	firstPut = iota
	firstGet
	swap
	failedSwap
	deletion
	list
	snapshot
	lastPut
)

// goodHistory returns sequential requests that produce goodLog.
func goodHistory() []Op {
	ops := []Op{
		firstPut:   {Kind: Put, Key: "a", Value: "v1", Revision: 2, Wrote: true},
		firstGet:   {Kind: Get, Key: "a", Revision: 2, Found: found(a2)},
		swap:       {Kind: Swap, Key: "a", Other: "b", Value: "v2", Expect: 2, Revision: 3, Wrote: true, Found: found(a2)},
		failedSwap: {Kind: Swap, Key: "a", Other: "b", Value: "unused", Expect: 2, Revision: 3, Found: found(a3)},
		deletion:   {Kind: Delete, Key: "a", Revision: 4, Wrote: true, Found: found(a3)},
		list:       {Kind: List, Revision: 4, Found: found(b3)},
		snapshot:   {Kind: Snapshot, Revision: 3, Found: found(a3, b3)},
		lastPut:    {Kind: Put, Key: "b", Value: "v3", Revision: 5, Wrote: true, Found: found(b3)},
	}
	for i := range ops {
		ops[i].Call, ops[i].Return, ops[i].Outcome = time.Duration(10*i), time.Duration(10*i+5), Done
	}
	return ops
}

func found(events ...Event) map[string]Record {
	records := map[string]Record{}
	for _, event := range events {
		records[event.Key] = event.Record
	}
	return records
}

func TestCheckOps(t *testing.T) {
	fail := func(op *Op, outcome Outcome) { op.Outcome, op.Revision, op.Wrote, op.Found = outcome, 0, false, nil }
	staleList := func(ops []Op) { ops[list].Revision, ops[list].Found = 3, found(a3, b3) }

	for _, c := range []struct {
		name   string
		change func(ops []Op)
		log    Log
		want   error
	}{
		{"sequential", func([]Op) {}, goodLog, nil},
		{"read concurrent with a write", func(ops []Op) { staleList(ops); ops[list].Call = ops[deletion].Call }, goodLog, nil},
		{"lost responses", func(ops []Op) { fail(&ops[swap], Unknown); fail(&ops[deletion], Unknown) }, goodLog, nil},
		{"write applied after its timeout", func(ops []Op) { fail(&ops[deletion], Unknown); staleList(ops) }, goodLog, nil},
		{"lost request", func(ops []Op) { fail(&ops[lastPut], Unknown) }, goodLog[:4], nil},

		{"stale read", staleList, goodLog, ErrNotLinearizable},
		{"stale revision", func(ops []Op) { ops[firstGet].Revision = 1 }, goodLog, ErrNotLinearizable},
		{"revision from the future", func(ops []Op) { ops[firstGet].Revision = 3 }, goodLog, ErrNotLinearizable},
		{"wrong value", func(ops []Op) { ops[firstGet].Found = found(a3) }, goodLog, ErrNotLinearizable},
		{"wrong previous record", func(ops []Op) { ops[deletion].Found = found(a2) }, goodLog, ErrNotLinearizable},
		{"comparison wrongly true", func(ops []Op) { ops[swap].Expect = 1 }, goodLog, ErrNotLinearizable},
		{"comparison wrongly false", func(ops []Op) { ops[failedSwap].Expect = 3 }, goodLog, ErrNotLinearizable},
		{"read of a write that was not sent yet", func(ops []Op) {
			fail(&ops[firstPut], Unknown)
			ops[firstPut].Call = ops[firstGet].Return + 1
		}, goodLog, ErrNotLinearizable},
		{"half a transaction in a snapshot", func(ops []Op) { ops[snapshot].Found = found(a3) }, goodLog, ErrSnapshotRead},
		{"lost write", func([]Op) {}, goodLog[:4], ErrLostWrite},
		{"half a transaction in the log", func([]Op) {}, Log{a2, a3, a4, b5}, ErrLostWrite},
		{"refused but applied", func(ops []Op) { fail(&ops[lastPut], Refused) }, goodLog, ErrRefusedWrite},
		{"applied twice", func(ops []Op) { fail(&ops[lastPut], Unknown) },
			slices.Concat(goodLog, Log{{Revision: 6, Key: "b", Record: Record{"v3", 3, 6, 3}}}), ErrPhantomWrite},
		{"delete without a request", func([]Op) {}, slices.Concat(goodLog, Log{{Revision: 6, Key: "b"}}), ErrPhantomWrite},
	} {
		ops := goodHistory()
		c.change(ops)
		expect(t, c.name, CheckOps(ops, c.log, ""), c.want)
	}
}
