package conuredb

import (
	"context"
	"iter"
	"net/http"
	"net/url"
)

// Usage describes the keys with a prefix.
type Usage struct {
	Prefix string
	Count  int
	// Bytes is the length of the keys and their values.
	Bytes int64
}

// Count returns the number of keys with a prefix, without reading them.
func (c *Client) Count(ctx context.Context, prefix string, options ...Option) (int, error) {
	usage, err := c.Usage(ctx, prefix, options...)
	return usage.Count, err
}

// Usage returns the number and the size of the keys with a prefix.
func (c *Client) Usage(ctx context.Context, prefix string, options ...Option) (Usage, error) {
	usage := Usage{Prefix: prefix}
	err := c.send(ctx, newCall(http.MethodGet, "/kv", url.Values{"prefix": {prefix}, "usage": {"true"}}, &usage, options...))
	return usage, err
}

// Folders yields the usage of each folder in order, all as of one revision. A folder ends with the first [Delimiter]
// after the prefix. An error ends the sequence.
func (c *Client) Folders(ctx context.Context, prefix string, options ...Option) iter.Seq2[Usage, error] {
	return func(yield func(Usage, error) bool) {
		yielded := 0
		for query := (url.Values{"prefix": {prefix}, "usage": {"true"}, "delimiter": {"/"}}); ; {
			var page struct {
				Folders []struct {
					Usage
					PrefixBytes []byte `json:"prefix_base64"`
				} `json:"common_prefixes"`
				Next string
			}
			r := newCall(http.MethodGet, "/kv", query, &page, options...)
			if err := c.send(ctx, r); err != nil {
				yield(Usage{}, err)
				return
			}
			for _, folder := range page.Folders {
				if yielded++; r.maxItems != nil && yielded > *r.maxItems {
					return
				}
				if folder.Prefix += string(folder.PrefixBytes); !yield(folder.Usage, nil) {
					return
				}
			}
			if page.Next == "" {
				return
			}
			query.Set("cursor", page.Next)
		}
	}
}
