package main

import (
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"

	"conuredb"
)

var (
	mirror *conuredb.Mirror
	first  conuredb.Snapshot
	totals sync.Map
)

// executeRecipe runs the operations on counters, sessions and mirrors.
func executeRecipe(key string, r request) (result any, err error) {
	options := r.options(conuredb.IfRevision)
	delta, _ := strconv.ParseInt(string(r.Value), 10, 64)
	switch r.Op {
	case "add":
		sum, err := db.Add(ctx, key, delta, append(options, conuredb.Min(0))...)
		return unlessCrossed(fmt.Sprint(sum), err)
	case "order":
		done, err := db.Txn(ctx, conuredb.Txn{Then: []conuredb.Op{conuredb.OpAdd(key, delta, conuredb.Min(0)), conuredb.OpAdd(r.To, delta, conuredb.Min(0))}})
		var sums []string
		for _, result := range done.Results {
			sums = append(sums, fmt.Sprint(result.Value))
		}
		return unlessCrossed(sums, err)
	case "append":
		change := func(old []byte) ([]byte, error) { return append(old, r.Value...), nil }
		value, err := db.UpdateWith(ctx, key, conuredb.UpdateOptions{TTL: seconds(r.TTL), MustExist: r.Existing}, change)
		if errors.Is(err, conuredb.ErrNotFound) {
			return nil, nil
		}
		return string(value), err
	case "buy":
		return buy(key, r.Count)
	case "touch":
		found, err := db.Touch(ctx, key, seconds(r.TTL))
		if errors.Is(err, conuredb.ErrNotFound) {
			return nil, nil
		}
		return item(found), err
	case "copy":
		revision, err := db.Copy(ctx, key, r.To, options...)
		return fmt.Sprint(revision), err
	case "rename":
		revision, err := db.Rename(ctx, key, r.To, options...)
		return fmt.Sprint(revision), err
	case "mirror":
		if mirror, err = db.Mirror(ctx, key, conuredb.MaxBytes(r.Count)); err == nil {
			first = mirror.Snapshot()
			go audit(mirror)
		}
		return nil, err
	case "mirrored":
		err = mirror.WaitFor(ctx, r.Revision)
		isCurrent, snapshot, items, sums := mirror.IsCurrent(), mirror.Snapshot(), []object{}, []any{}
		for _, found := range snapshot.Items() {
			items = append(items, item(found))
		}
		for total := range totals.Range {
			sums = append(sums, total)
		}
		return object{"current": isCurrent, "items": items, "changed": len(snapshot.ChangedSince(first)), "totals": sums}, err
	}
	panic(r.Op)
}

func unlessCrossed(result any, err error) (any, error) {
	if crossed := (*conuredb.OutOfBounds)(nil); errors.As(err, &crossed) && errors.Is(err, conuredb.ErrConditionFailed) {
		return fmt.Sprint(crossed.Key, " is ", crossed.Current), nil
	}
	return result, err
}

func buy(key string, count int) ([]*int64, error) {
	sums, bought := make([]*int64, count), new(atomic.Int32)
	failures := concurrently(count, func() error {
		sum, err := db.Add(ctx, key, -1, conuredb.Min(0))
		if err == nil {
			sums[bought.Add(1)-1] = &sum
		}
		_, err = unlessCrossed(nil, err)
		return err
	})
	return sums, errors.Join(failures...)
}

func audit(mirror *conuredb.Mirror) {
	for snapshot := range mirror.Changes(ctx) {
		total := 0
		for _, account := range snapshot.Items() {
			total += must(strconv.Atoi(account.Text()))
		}
		totals.Store(total, true)
	}
}
