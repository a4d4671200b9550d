package conuredb

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
)

var errClosed = errors.New("the watch is closed")

// Watch yields each change of a key once, from [FromRevision] or from the time of this call, which then waits for a
// server. The sequence ends only with an error, such as [ErrHistoryTrimmed] or that of the context.
func (c *Client) Watch(ctx context.Context, key string, options ...Option) iter.Seq2[Event, error] {
	return sequence(func() *Watcher { return c.newWatcher(ctx, "key", key, options) })
}

// WatchPrefix is like [Client.Watch], for all keys with a prefix.
func (c *Client) WatchPrefix(ctx context.Context, prefix string, options ...Option) iter.Seq2[Event, error] {
	return sequence(func() *Watcher { return c.newWatcher(ctx, "prefix", prefix, options) })
}

// OpenWatch is like [Client.Watch], but returns a handle. Close it, or end its context.
func (c *Client) OpenWatch(ctx context.Context, key string, options ...Option) (*Watcher, error) {
	return c.newWatcher(ctx, "key", key, options).open()
}

// OpenWatchPrefix is like [Client.OpenWatch], for all keys with a prefix.
func (c *Client) OpenWatchPrefix(ctx context.Context, prefix string, options ...Option) (*Watcher, error) {
	return c.newWatcher(ctx, "prefix", prefix, options).open()
}

// Watcher is an open watch. It is safe for concurrent use.
type Watcher struct {
	ctx    context.Context
	cancel context.CancelCauseFunc

	mu     sync.Mutex
	cursor cursor
	err    error // the failure that has ended the watch
}

// Events yields the changes that were not delivered yet. The sequence ends only with an error, or after [Watcher.Close].
func (w *Watcher) Events() iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		w.Changes()(func(change Change, err error) bool { return yield(change.Event, err) })
	}
}

// Changes is like [Watcher.Events], with the previous values of a watch that has [WithPrevious].
func (w *Watcher) Changes() iter.Seq2[Change, error] {
	return func(yield func(Change, error) bool) {
		for {
			event, err := w.step()
			if err != nil {
				if context.Cause(w.ctx) != errClosed {
					yield(Change{}, err)
				}
				return
			}
			if event != nil && !yield(*event, nil) {
				return
			}
		}
	}
}

// Position returns the first revision that has not been fully delivered. A new watch resumes there with [FromRevision].
func (w *Watcher) Position() uint64 { return w.cursor.position.Load() }

// Close ends the watch, also while another goroutine waits for it.
func (w *Watcher) Close() { w.cancel(errClosed) }

func (c *Client) newWatcher(ctx context.Context, selector, keys string, options []Option) *Watcher {
	r := newCall(http.MethodGet, "/watch", url.Values{selector: {keys}}, nil, options...)
	r.isStream, r.timeout = true, attemptTimeout
	w := &Watcher{cursor: cursor{client: c, call: r}}
	w.ctx, w.cancel = context.WithCancelCause(ctx)
	return w
}

// open reads the first block of the stream, which is its position.
func (w *Watcher) open() (*Watcher, error) {
	if _, err := w.step(); err != nil {
		return nil, err
	}
	return w, nil
}

func (w *Watcher) step() (event *Change, _ error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		if event, w.err = w.cursor.next(w.ctx); w.err != nil {
			w.cancel(w.err)
		}
	}
	return event, w.err
}

// sequence starts each iteration at the start revision. Without one, it opens the watch at once, and an iteration
// continues after one that its caller has left.
func sequence(create func() *Watcher) iter.Seq2[Event, error] {
	var opened, left atomic.Pointer[Watcher]
	first := create()
	hasStart := first.cursor.call.query.Has("from_revision")
	if hasStart {
		first.Close()
	} else {
		_, _ = first.open() // The iteration reports the error.
		opened.Store(first)
	}
	return func(yield func(Event, error) bool) {
		w := opened.Swap(nil)
		if w == nil {
			w = create()
			if last := left.Swap(nil); last != nil {
				w.cursor.call.header, w.cursor.lastID, w.cursor.delivered = last.cursor.call.header, last.cursor.lastID, last.cursor.delivered
			}
		}
		defer w.Close()
		if w.Events()(yield); w.err == nil && !hasStart {
			left.Store(w)
		}
	}
}
