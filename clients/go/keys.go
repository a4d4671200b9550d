package conuredb

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"
)

// concurrentGets is the number of gets that one [Client.GetMany] has in flight.
const concurrentGets = 16

// Get returns a key, or [ErrNotFound].
func (c *Client) Get(ctx context.Context, key string, options ...Option) (Item, error) {
	return fetchItem(ctx, c.send, http.MethodGet, key, options)
}

// GetMany returns the keys in the given order, all as of one revision, with nil for each that does not exist.
func (c *Client) GetMany(ctx context.Context, keys []string, options ...Option) ([]*Item, error) {
	items := make([]*Item, len(keys))
	if len(keys) == 0 {
		return items, nil
	}
	ctx = withDeadline(ctx, c.deadline(ctx))
	var first struct{ Revision uint64 }
	query := url.Values{"start": {keys[0]}, "end": {keys[0] + "\x00"}, "keys_only": {"true"}}
	if r := newCall(http.MethodGet, "/kv", query, &first, options...); !query.Has("revision") {
		if err := c.send(ctx, r); err != nil {
			return nil, err
		}
		// The gets may reach other nodes, which must know where the revision is from.
		source := parameter("revision_from", r.response.Header.Get("X-Conure-Served-By"))
		options = append(slices.Clone(options), AtRevision(first.Revision), source)
	}
	for start := 0; start < len(keys); start += concurrentGets {
		var gets sync.WaitGroup
		failures := make([]error, min(concurrentGets, len(keys)-start))
		for i := range failures {
			gets.Go(func() {
				if item, err := c.Get(ctx, keys[start+i], options...); err == nil {
					items[start+i] = &item
				} else if !errors.Is(err, ErrNotFound) {
					failures[i] = err
				}
			})
		}
		gets.Wait()
		if err := cmp.Or(failures...); err != nil {
			return nil, err
		}
	}
	return items, nil
}

func fetchItem(ctx context.Context, send func(context.Context, *call) error, method, key string, options []Option) (Item, error) {
	var found record
	r := newCall(method, "/kv", url.Values{"key": {key}}, &found, options...)
	if err := send(ctx, r); err != nil {
		return Item{}, err
	}
	item := found.item()
	if ttl, err := time.ParseDuration(r.response.Header.Get("X-Conure-Ttl")); err == nil {
		item.TTL = max(ttl, time.Millisecond)
	}
	return item, nil
}

// Put stores a value, and returns the revision. Without [WithTTL], [KeepTTL] or [WithLease] the key becomes permanent.
func (c *Client) Put(ctx context.Context, key string, value []byte, options ...Option) (uint64, error) {
	r := newCall(http.MethodPut, "/kv", url.Values{"key": {key}}, nil, options...)
	// net/http may still read the body after a failed call has returned.
	r.body = slices.Clone(value)
	if err := c.write(ctx, r); err != nil {
		return 0, err
	}
	return strconv.ParseUint(r.response.Header.Get("X-Conure-Revision"), 10, 64)
}

// PutJSON stores a value as JSON.
func (c *Client) PutJSON(ctx context.Context, key string, value any, options ...Option) (uint64, error) {
	encoded, err := json.Marshal(value)
	if err != nil {
		return 0, err
	}
	return c.Put(ctx, key, encoded, options...)
}

// Delete deletes a key, and reports whether it existed.
func (c *Client) Delete(ctx context.Context, key string, options ...Option) (bool, error) {
	r := newCall(http.MethodDelete, "/kv", url.Values{"key": {key}}, nil, options...)
	err := c.write(ctx, r)
	return err == nil && r.response.Header.Get("X-Conure-Deleted") != "0", err
}

// DeletePrefix deletes the keys with a prefix in one write, and returns their number.
func (c *Client) DeletePrefix(ctx context.Context, prefix string) (int, error) {
	var result struct{ Deleted int }
	err := c.write(ctx, newCall(http.MethodDelete, "/kv", url.Values{"prefix": {prefix}}, &result))
	return result.Deleted, err
}

// DeleteInBatches is like [Client.DeletePrefix], but each write deletes only batchSize keys. That is not atomic, but lets
// other requests run. After an error, the number covers the batches that are known to be deleted.
func (c *Client) DeleteInBatches(ctx context.Context, prefix string, batchSize int) (deleted int, _ error) {
	for {
		var batch struct {
			Deleted int
			More    bool
		}
		err := c.write(ctx, newCall(http.MethodDelete, "/kv", url.Values{"prefix": {prefix}}, &batch, PageSize(batchSize)))
		if failure := (*Error)(nil); deleted > 0 && errors.As(err, &failure) {
			failure.Applied = AppliedUnknown
		}
		if deleted += batch.Deleted; err != nil || !batch.More {
			return deleted, err
		}
	}
}

// Revision returns the revision of the store. The prefix is any that the user may read.
func (c *Client) Revision(ctx context.Context, prefix string) (uint64, error) {
	var page struct{ Revision uint64 }
	err := c.send(ctx, newCall(http.MethodGet, "/kv", url.Values{"prefix": {prefix}}, &page, KeysOnly(), PageSize(1), lastPage))
	return page.Revision, err
}

// Scan yields the keys with a prefix in order, all as of one revision. An error ends the sequence.
func (c *Client) Scan(ctx context.Context, prefix string, options ...Option) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		var cursor []Option
		for yielded := 0; ; {
			var page struct {
				Items []record
				Next  string
			}
			query := url.Values{"prefix": {prefix}, "limit": {"1000"}}
			r := newCall(http.MethodGet, "/kv", query, &page, slices.Concat(options, cursor)...)
			if r.maxItems != nil {
				if yielded == *r.maxItems {
					return
				}
				pageSize, _ := strconv.Atoi(query.Get("limit"))
				if remaining := *r.maxItems - yielded; remaining <= pageSize {
					PageSize(remaining)(r)
					lastPage(r)
				}
			}
			if err := c.send(ctx, r); err != nil {
				yield(Item{}, err)
				return
			}
			for _, found := range page.Items {
				if yielded++; !yield(found.item(), nil) {
					return
				}
			}
			if page.Next == "" {
				return
			}
			cursor = []Option{parameter("cursor", page.Next)}
		}
	}
}

// History yields the retained versions of a key, newest first. An error ends the sequence.
func (c *Client) History(ctx context.Context, key string) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		for query := (url.Values{"key": {key}, "history": {"true"}}); ; {
			var page struct {
				Items []record
				Next  json.Number
			}
			if err := c.send(ctx, newCall(http.MethodGet, "/kv", query, &page)); err != nil {
				yield(Event{}, err)
				return
			}
			for _, version := range page.Items {
				if version.Key = key; !yield(Event{version.item(), version.Kind}, nil) {
					return
				}
			}
			if page.Next == "" {
				return
			}
			query.Set("revision", page.Next.String())
		}
	}
}
