// The Go driver of the conformance suite. ../../driver.py describes the protocol.
package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"conuredb"
	"conuredb/conuredbtest"
)

type request struct {
	Op, Lease, User, Password, Token, CA, Cert, To, Contains string
	CertKey                                                  string `json:"cert_key"`
	Servers                                                  []string
	Key, Value                                               []byte
	Revision                                                 uint64 `json:",string"`
	TTL, Wait, Timeout                                       float64
	Count                                                    int
	Stale, Absent, Reverse, Bare, Keep, Canceled, Handle     bool
	Limit                                                    *int
	Overwrite, Existing, Previous                            bool
}

type object = map[string]any

var (
	ctx    = context.Background()
	config request
	db     *conuredb.Client
	next   func() (object, error, bool)
	held   *conuredb.Lock
	watch  *conuredb.Watcher
	kinds  = map[string]error{
		"Unavailable":     conuredb.ErrUnavailable,
		"ConditionFailed": conuredb.ErrConditionFailed,
		"HistoryTrimmed":  conuredb.ErrHistoryTrimmed,
		"AccessDenied":    conuredb.ErrAccessDenied,
		"LeaseLost":       conuredb.ErrLeaseLost,
	}
)

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	must(0, input.Decode(&config))
	roots := x509.NewCertPool()
	if config.CA != "" {
		roots.AppendCertsFromPEM(must(os.ReadFile(config.CA)))
	}
	settings := &tls.Config{RootCAs: roots}
	if config.Cert != "" {
		settings.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(config.Cert, config.CertKey))}
	}
	db = must(conuredb.New(conuredb.Config{
		Servers: config.Servers, User: config.User, Password: config.Password, Token: config.Token,
		TLS: settings, Timeout: seconds(config.Timeout),
	}))
	for r := (request{}); input.Decode(&r) == nil; r = (request{}) {
		result, err := execute(r)
		response := object{"result": result}
		if err != nil {
			var e *conuredb.Error
			errors.As(err, &e)
			response = object{"error": e.Code, "applied": e.Applied, "message": e.Error(), "type": "Error"}
			for name, kind := range kinds {
				if errors.Is(err, kind) {
					response["type"] = name
				}
			}
		}
		must(0, output.Encode(response))
	}
}

func execute(r request) (result any, err error) {
	key := string(r.Key)
	switch r.Op {
	case "get":
		found, err := db.Get(ctx, key, r.options(conuredb.AtRevision)...)
		if errors.Is(err, conuredb.ErrNotFound) {
			return nil, nil
		}
		return item(found), err
	case "get_many":
		keys := strings.FieldsFunc(string(r.Value), func(c rune) bool { return c == ',' })
		found, err := db.GetMany(ctx, keys, r.options(conuredb.AtRevision)...)
		items := make([]object, len(found))
		for i, it := range found {
			if it != nil {
				items[i] = item(*it)
			}
		}
		return items, err
	case "page":
		page, err := db.Page(ctx, key, r.Token, r.options(conuredb.AtRevision)...)
		items := []object{}
		for _, it := range page.Items {
			items = append(items, item(it))
		}
		return []any{items, page.Next}, err
	case "put":
		revision, err := db.Put(ctx, key, r.Value, r.options(conuredb.IfRevision)...)
		return fmt.Sprint(revision), err
	case "delete":
		return db.Delete(ctx, key, r.options(conuredb.IfRevision)...)
	case "delete_prefix":
		return db.DeletePrefix(ctx, key)
	case "delete_batches":
		return db.DeleteInBatches(ctx, key, r.Count)
	case "count":
		return db.Count(ctx, key, r.options(conuredb.AtRevision)...)
	case "usage":
		usage, err := db.Usage(ctx, key, r.options(conuredb.AtRevision)...)
		return []any{usage.Count, usage.Bytes}, err
	case "folders":
		found := []any{}
		for folder, failure := range db.Folders(ctx, key, append(r.options(conuredb.AtRevision), conuredb.Delimiter(":"))...) {
			found, err = append(found, []any{[]byte(folder.Prefix), folder.Count, folder.Bytes}), failure
		}
		result = found
	case "start_node":
		node := conuredbtest.Start(&test, "--node-id=temporary")
		db, result = node.Client, []string{node.URL, node.EtcdURL}
	case "stop_node":
		test.end()
	case "increment":
		err = increment(key, r.Count)
	case "txn":
		return txn(key, r)
	case "scan":
		open(db.Scan(ctx, key, append(r.options(conuredb.AtRevision), conuredb.PageSize(3))...), item)
	case "position":
		result = fmt.Sprint(watch.Position())
	case "close_watch":
		time.AfterFunc(100*time.Millisecond, watch.Close)
		for event, err := range watch.Events() {
			return event.Key, err
		}
	case "watch":
		if r.Handle || r.Previous {
			watch = must(db.OpenWatchPrefix(ctx, key, r.options(conuredb.FromRevision)...))
			open(watch.Changes(), change)
			break
		}
		open(db.WatchPrefix(ctx, key, r.options(conuredb.FromRevision)...), event)
	case "history":
		open(db.History(ctx, key), event)
	case "observe":
		open(db.Observe(ctx, key), func(leader *conuredb.Item) object {
			if leader == nil {
				return nil
			}
			return item(*leader)
		})
	case "take":
		taken := []object{}
		for range r.Count {
			if value, failure, ok := next(); ok {
				taken, err = append(taken, value), failure
			}
		}
		result = taken
	case "lease":
		held = &conuredb.Lock{Lease: must(db.Lease(ctx, seconds(r.TTL)))}
		result = held.ID
	case "lock":
		wait, cancel := context.WithTimeout(ctx, cmp.Or(seconds(r.Wait), time.Hour))
		defer cancel()
		if held, err = db.Lock(wait, key, seconds(r.TTL)); err == nil {
			result = fmt.Sprint(held.FencingToken)
		} else if errors.Is(err, context.DeadlineExceeded) {
			err = nil
		}
	case "campaign":
		held = must(db.Campaign(ctx, key, r.Value, seconds(r.TTL)))
	case "proclaim":
		err = held.Proclaim(ctx, r.Value)
	case "wait_lost":
		<-held.Context().Done()
	case "release":
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		if r.Canceled {
			cancel()
		}
		err = held.Release(ctx)
	case "try_lock":
		if held, err = db.TryLock(ctx, key, seconds(r.TTL)); err == nil {
			result = fmt.Sprint(held.FencingToken)
		} else if errors.Is(err, conuredb.ErrLocked) {
			err = nil
		}
	case "outlast":
		err = db.WithLock(ctx, key, seconds(r.TTL), func(ctx context.Context, _ *conuredb.Lock) error {
			<-ctx.Done()
			return nil
		})
	case "contend":
		return contend(key, r)
	case "burst":
		result = len(concurrently(r.Count, func() error {
			_, err := db.Put(ctx, key, r.Value)
			return err
		}))
	case "time_puts":
		result = timePuts(r).Seconds()
	default:
		return executeRecipe(key, r)
	}
	return result, err
}

func (r request) options(withRevision func(uint64) conuredb.Option) (options []conuredb.Option) {
	add := func(isSet bool, option conuredb.Option) {
		if isSet {
			options = append(options, option)
		}
	}
	add(r.Revision > 0, withRevision(r.Revision))
	add(r.TTL > 0, conuredb.WithTTL(seconds(r.TTL)))
	add(r.Lease != "", conuredb.WithLease(r.Lease))
	add(r.Stale, conuredb.Stale())
	add(r.Keep, conuredb.KeepTTL())
	add(r.Absent, conuredb.IfAbsent())
	add(r.Reverse, conuredb.Reverse())
	add(r.Overwrite, conuredb.Overwrite())
	add(r.Contains != "", conuredb.Contains(r.Contains))
	add(r.Previous, conuredb.WithPrevious())
	if r.Limit != nil {
		options = append(options, conuredb.Limit(*r.Limit))
	}
	return options
}

func concurrently(count int, work func() error) (failures []error) {
	results := make(chan error)
	for range count {
		go func() { results <- work() }()
	}
	for range count {
		if err := <-results; err != nil {
			failures = append(failures, err)
		}
	}
	return failures
}

func increment(key string, count int) error {
	return errors.Join(concurrently(count, func() error {
		_, err := db.Update(ctx, key, func(old []byte) ([]byte, error) {
			number, err := strconv.Atoi(cmp.Or(string(old), "0"))
			return fmt.Append(nil, number+1), err
		})
		return err
	})...)
}

func contend(key string, r request) (int32, error) {
	var inside, overlaps atomic.Int32
	failures := concurrently(r.Count, func() error {
		return db.WithLock(ctx, key, seconds(r.TTL), func(ctx context.Context, _ *conuredb.Lock) error {
			overlaps.Add(inside.Add(1) - 1)
			defer inside.Add(-1)
			_, err := db.Put(ctx, key, r.Value)
			return err
		})
	})
	return 1 + overlaps.Load(), errors.Join(failures...)
}

func txn(key string, r request) (any, error) {
	compare := conuredb.CompareRevision(key, "=", r.Revision)
	if r.Revision == 0 {
		compare = held.Guard()
	}
	done, err := db.Txn(ctx, conuredb.Txn{
		If:   []conuredb.Compare{compare},
		Then: []conuredb.Op{conuredb.OpPut(key, r.Value, request{Keep: r.Keep}.options(conuredb.IfRevision)...), conuredb.OpDeletePrefix(key + "/"), conuredb.OpScan(key)},
		Else: []conuredb.Op{conuredb.OpGet(key)},
	})
	items := []object{}
	for _, result := range done.Results {
		for _, found := range result.Items {
			items = append(items, item(found))
		}
	}
	return []any{done.Succeeded, items}, err
}

func timePuts(r request) time.Duration {
	started := time.Now()
	for range r.Count {
		if r.Bare {
			put := must(http.NewRequest(http.MethodPut, config.Servers[0]+"/kv?key=k", bytes.NewReader(r.Value)))
			body := must(http.DefaultClient.Do(put)).Body
			must(io.ReadAll(body))
			body.Close()
		} else {
			must(db.Put(ctx, "k", r.Value))
		}
	}
	return time.Since(started)
}

func open[T any](sequence iter.Seq2[T, error], encode func(T) object) {
	pull, _ := iter.Pull2(sequence)
	next = func() (object, error, bool) {
		value, err, ok := pull()
		return encode(value), err, ok
	}
}

func item(i conuredb.Item) object { return event(conuredb.Event{Item: i, Kind: conuredb.EventPut}) }

func event(e conuredb.Event) object {
	return object{
		"key": []byte(e.Key), "value": e.Value, "revision": fmt.Sprint(e.Revision), "kind": e.Kind, "lease": e.Lease,
		"timeMs": e.Time.UnixMilli(), "user": e.User,
	}
}

func change(c conuredb.Change) object {
	encoded := event(c.Event)
	if c.Previous != nil {
		encoded["previous"] = item(*c.Previous)
	}
	return encoded
}

func seconds(count float64) time.Duration { return time.Duration(count * float64(time.Second)) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
