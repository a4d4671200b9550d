package conuredb

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	// idleTimeout is longer than two of the server's heartbeat intervals.
	idleTimeout = 40 * time.Second
	// After a node has reported an outage, a load balancer may refuse the watch, or pass it to nodes that hang.
	outageTimeout = 2 * time.Minute
	clusterID     = "X-Conure-Cluster-Id"
)

// cursor is the position of a watch, and the connection that advances it.
type cursor struct {
	client   *Client
	call     *call
	position atomic.Uint64
	lastID   string
	// These count the events since lastID. A watch resumes at the start of a revision, so they arrive again.
	delivered, received int

	reader   *bufio.Reader // nil between connections
	opened   time.Time
	deadline time.Time // for the first block after a disconnect
	failures int
}

// next returns the next event, or nil if the server has only reported the position.
func (c *cursor) next(ctx context.Context) (*Change, error) {
	for ctx.Err() == nil {
		if c.reader == nil {
			if err := c.connect(ctx); err != nil {
				return nil, err
			}
		}
		if block := readBlock(c.reader); block != nil {
			c.deadline = time.Time{}
			if block["event"] == "error" && strings.Contains(block["data"], `"outage":true`) {
				c.deadline = time.Now().Add(max(outageTimeout, c.client.config.Timeout))
			}
			event, err := c.accept(block)
			if err == nil {
				return event, nil
			}
			// Otherwise the next request logs in again, or reports a lasting cause.
			if err.kind != ErrUnavailable && err.kind != ErrAccessDenied {
				return nil, err
			}
		}
		c.disconnect(ctx)
	}
	return nil, aborted(ctx.Err())
}

func (c *cursor) connect(ctx context.Context) error {
	if c.deadline.IsZero() {
		c.deadline = c.client.deadline(ctx)
	} else if time.Now().After(c.deadline) {
		return unavailable(c.call.server.url + ": the watch sent no data; does a proxy buffer it?")
	}
	c.call.header.Set("Accept", "text/event-stream")
	if err := c.client.send(withDeadline(ctx, c.deadline), c.call); err != nil {
		return err
	}
	if id := c.call.response.Header.Get(clusterID); id != "" {
		c.call.header.Set(clusterID, id)
	}
	c.reader, c.opened, c.received = bufio.NewReaderSize(c, 64<<10), time.Now(), 0
	return nil
}

func (c *cursor) disconnect(ctx context.Context) {
	c.call.cancel(nil)
	c.call.response.Body.Close()
	// The position of a KVS node names that node, and is valid only there.
	if ctx.Err() == nil && (!strings.Contains(c.lastID, ".") || c.call.header.Get(clusterID) != "") {
		c.client.leave(c.call.server)
	}
	if time.Since(c.opened) > time.Second {
		c.failures = 0
	}
	sleep(ctx, backoff(c.failures, initialBackoff))
	c.reader, c.failures = nil, c.failures+1
}

func (c *cursor) Read(p []byte) (int, error) {
	timeout := idleTimeout
	if !c.deadline.IsZero() {
		timeout = min(timeout, time.Until(c.deadline))
	}
	defer c.client.supervise(c.call.server, true, timeout, c.call.cancel)()
	return c.call.response.Body.Read(p)
}

// accept advances the position, and returns the event of a block unless that was delivered before.
func (c *cursor) accept(block map[string]string) (event *Change, _ *Error) {
	if data := []byte(block["data"]); len(data) > 0 {
		var changed record
		if block["event"] == "error" || json.Unmarshal(data, &changed) != nil {
			return nil, responseError(c.call.server.url, http.StatusOK, data)
		}
		if c.received++; c.received > c.delivered {
			c.delivered++
			event = changed.change(EventKind(block["event"]))
		}
	}
	if id := block["id"]; id != "" && id != c.lastID {
		c.lastID, c.delivered, c.received = id, 0, 0
		c.call.header.Set("Last-Event-ID", id)
		if revision, err := strconv.ParseUint(id[strings.LastIndex(id, ".")+1:], 10, 64); err == nil {
			c.position.Store(revision + 1)
		}
	}
	return event, nil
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
