package conuredb

import (
	"bufio"
	"context"
	"encoding/json"
	"iter"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// idleTimeout is longer than two of the server's heartbeat intervals.
const idleTimeout = 40 * time.Second

// Watch yields each change of a key once, from [FromRevision] or from the start of the iteration. The sequence ends
// only with an error, such as [ErrHistoryTrimmed] or that of the context.
func (c *Client) Watch(ctx context.Context, key string, options ...Option) iter.Seq2[Event, error] {
	return c.watch(ctx, "key", key, options)
}

// WatchPrefix is like [Client.Watch], for all keys with a prefix.
func (c *Client) WatchPrefix(ctx context.Context, prefix string, options ...Option) iter.Seq2[Event, error] {
	return c.watch(ctx, "prefix", prefix, options)
}

func (c *Client) watch(ctx context.Context, selector, keys string, options []Option) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		w := watcher{client: c, call: newCall(http.MethodGet, "/watch", url.Values{selector: {keys}}, nil, options...)}
		w.call.isStream = true
		for failures := 0; ; failures++ {
			if err := c.send(ctx, w.call); err != nil {
				yield(Event{}, err)
				return
			}
			opened := time.Now()
			if !w.deliver(yield) {
				return
			}
			// The position of a KVS node names that node, and is valid only there.
			if ctx.Err() == nil && !strings.Contains(w.position, ".") {
				c.leave(w.call.server)
			}
			if time.Since(opened) > time.Second {
				failures = 0
			}
			sleep(ctx, backoff(failures, initialBackoff))
		}
	}
}

type watcher struct {
	client   *Client
	call     *call
	position string
	// delivered counts the events since position. A watch resumes at the start of a revision, so they arrive again.
	delivered int
}

func (w *watcher) Read(p []byte) (int, error) {
	defer w.client.supervise(w.call.server, true, idleTimeout, w.call.cancel)()
	return w.call.response.Body.Read(p)
}

// deliver yields the events of one connection, and reports whether the watch goes on.
func (w *watcher) deliver(yield func(Event, error) bool) bool {
	defer w.call.response.Body.Close()
	defer w.call.cancel(nil)
	reader, received := bufio.NewReaderSize(w, 64<<10), 0
	for block := readBlock(reader); block != nil; block = readBlock(reader) {
		if data := []byte(block["data"]); len(data) > 0 {
			var change record
			if block["event"] == "error" || json.Unmarshal(data, &change) != nil {
				err := responseError(w.call.server.url, http.StatusOK, data)
				// The next request logs in again, or reports a lasting cause.
				if err.kind == ErrUnavailable || err.kind == ErrAccessDenied {
					return true
				}
				yield(Event{}, err)
				return false
			}
			if received++; received > w.delivered {
				if w.delivered++; !yield(Event{change.item(), EventKind(block["event"])}, nil) {
					return false
				}
			}
		}
		if id := block["id"]; id != "" && id != w.position {
			w.position, w.delivered, received = id, 0, 0
			w.call.header.Set("Last-Event-ID", id)
		}
	}
	return true
}

// readBlock returns the fields of the next server-sent event, or nil if the stream has ended.
func readBlock(reader *bufio.Reader) map[string]string {
	for block := map[string]string{}; ; {
		line, err := reader.ReadString('\n')
		if err != nil {
			return nil
		}
		if line == "\n" {
			return block
		}
		name, value, _ := strings.Cut(line[:len(line)-1], ": ")
		block[name] = value
	}
}
