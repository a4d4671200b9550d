package conuredb

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"
)

// Get returns a key, or [ErrNotFound].
func (c *Client) Get(ctx context.Context, key string, options ...Option) (Item, error) {
	return fetchItem(ctx, c.send, http.MethodGet, key, options)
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

// Update replaces a value with the result of change atomically, keeping its expiry. The old value is nil if the
// key does not exist. A conflict calls change again.
func (c *Client) Update(ctx context.Context, key string, change func(old []byte) ([]byte, error)) ([]byte, error) {
	deadline := c.deadline(ctx)
	for conflicts := 0; ; conflicts++ {
		started := time.Now()
		old, err := c.Get(withDeadline(ctx, deadline), key)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
		readAt := time.Now()
		value, err := change(old.Value)
		if err != nil {
			return nil, err
		}
		changeTime, pause := time.Since(readAt), backoff(conflicts, 5*time.Millisecond)
		deadline = deadline.Add(changeTime)
		if _, err = c.replace(withDeadline(ctx, deadline), key, value, old, readAt); err == nil {
			return value, nil
		}
		// A round that the deadline cuts off would have an unknown outcome.
		hasTime := pause+2*(time.Since(started)-changeTime) < time.Until(deadline)
		if !hasTime || !wasRefused(err, "condition_failed", "lease_not_found") {
			return nil, err
		}
		sleep(ctx, pause)
	}
}

func (c *Client) replace(ctx context.Context, key string, value []byte, old Item, readAt time.Time) (uint64, error) {
	condition := IfRevision(old.Revision)
	if old.Revision == 0 {
		condition = IfAbsent()
	}
	if old.Lease == "" && old.TTL == 0 {
		return c.Put(ctx, key, value, condition)
	}
	// These two codes mean that a member is older than release 0.5.
	if revision, err := c.Put(ctx, key, value, condition, KeepTTL()); !wasRefused(err, "bad_parameter", "refused") {
		return revision, err
	}
	if old.Lease != "" {
		return c.Put(ctx, key, value, condition, WithLease(old.Lease))
	}
	return c.Put(ctx, key, value, condition, WithTTL(max(old.TTL-time.Since(readAt), time.Millisecond)))
}

// Revision returns the revision of the store. The prefix is any that the user may read.
func (c *Client) Revision(ctx context.Context, prefix string) (uint64, error) {
	var page struct{ Revision uint64 }
	err := c.send(ctx, newCall(http.MethodGet, "/kv", url.Values{"prefix": {prefix}}, &page, KeysOnly(), PageSize(1)))
	return page.Revision, err
}

// Scan yields the keys with a prefix in order, all as of one revision. An error ends the sequence.
func (c *Client) Scan(ctx context.Context, prefix string, options ...Option) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		for cursor := []Option(nil); ; {
			var page struct {
				Items []record
				Next  string
			}
			query := url.Values{"prefix": {prefix}, "limit": {"1000"}}
			if err := c.send(ctx, newCall(http.MethodGet, "/kv", query, &page, slices.Concat(options, cursor)...)); err != nil {
				yield(Item{}, err)
				return
			}
			for _, found := range page.Items {
				if !yield(found.item(), nil) {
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
