package conuredb

import (
	"context"
	"encoding/base64"
	"net/url"
	"slices"
	"strings"
)

const defaultPageLimit = 100

// Page holds consecutive keys of a prefix.
type Page struct {
	Items []Item
	// Next is the token of the following page, or empty on the last one.
	Next string
}

// Page returns the first keys with a prefix, or with the Next of a page as token, those that follow that page. It takes the
// options of [Client.Scan], and [Limit] defaults to 100.
//
// A token fits in a URL and does not expire. Each page shows the keys as they are when it is read.
func (c *Client) Page(ctx context.Context, prefix, token string, options ...Option) (Page, error) {
	given, limit := newCall("", "", url.Values{}, nil, options...), defaultPageLimit
	if given.maxItems != nil {
		limit = *given.maxItems
	}
	if limit < 1 {
		return Page{}, badParameter("the limit of a page must be at least 1")
	}
	// One more key tells whether a page follows.
	options = append(slices.Clone(options), Limit(max(limit, limit+1)), PageSize(max(limit, limit+1)))
	if token != "" {
		// A token only narrows the range, so a forged one reveals no other keys.
		key, err := base64.RawURLEncoding.DecodeString(token)
		switch last := string(key); {
		case err != nil || !strings.HasPrefix(last, prefix):
			return Page{}, badParameter("invalid token; pass the Next of a page with the same prefix")
		case !given.query.Has("reverse"):
			options = append(options, Start(max(last+"\x00", given.query.Get("start"))))
		case !given.query.Has("end") || last < given.query.Get("end"):
			options = append(options, End(last))
		}
	}
	page := Page{Items: []Item{}}
	for item, err := range c.Scan(withDeadline(ctx, c.deadline(ctx)), prefix, options...) {
		if err != nil {
			return Page{}, err
		}
		if len(page.Items) == limit {
			page.Next = base64.RawURLEncoding.EncodeToString([]byte(page.Items[limit-1].Key))
			break
		}
		page.Items = append(page.Items, item)
	}
	return page, nil
}

func badParameter(detail string) *Error {
	return &Error{Code: "bad_parameter", Detail: detail, Applied: AppliedNo}
}
