package conuredb

import (
	"context"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// Add adds to a counter atomically, and returns the sum. A missing key counts as 0. It takes [Min], [Max] and [WithTTL],
// which applies only if the add creates the key.
func (c *Client) Add(ctx context.Context, key string, delta int64, options ...Option) (int64, error) {
	var sum struct {
		Value int64 `json:",string"`
	}
	query := url.Values{"key": {key}, "add": {strconv.FormatInt(delta, 10)}}
	err := c.write(ctx, newCall(http.MethodPost, "/kv", query, &sum, options...))
	return sum.Value, err
}

// Touch gives a key a new TTL and returns it, or [ErrNotFound].
func (c *Client) Touch(ctx context.Context, key string, ttl time.Duration) (Item, error) {
	return fetchItem(ctx, c.write, http.MethodPost, key, []Option{WithTTL(ttl)})
}

// Copy copies a value and its expiry, and returns the revision. Without [Overwrite], the new key must not exist.
// [IfRevision] applies to the original.
func (c *Client) Copy(ctx context.Context, key, to string, options ...Option) (uint64, error) {
	return c.copy(ctx, url.Values{"key": {key}, "copy_to": {to}}, options)
}

// Rename is like [Client.Copy], and deletes the original in the same revision.
func (c *Client) Rename(ctx context.Context, key, to string, options ...Option) (uint64, error) {
	return c.copy(ctx, url.Values{"key": {key}, "rename_to": {to}}, options)
}

func (c *Client) copy(ctx context.Context, query url.Values, options []Option) (uint64, error) {
	var written struct{ Revision uint64 }
	err := c.write(ctx, newCall(http.MethodPost, "/kv", query, &written, options...))
	return written.Revision, err
}
