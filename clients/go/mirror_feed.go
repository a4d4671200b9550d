package conuredb

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"time"
)

const (
	// itemOverhead is the memory that a key takes besides its own bytes and its value.
	itemOverhead = 256
	// loading is the position while the keys are loaded.
	loading           = "0"
	retryPause        = 500 * time.Millisecond
	lastingRetryPause = 5 * time.Second
)

// mirrorFeed applies a watch with initial=true to a mirror, by whole revisions. It is the only writer of the mirror's
// state, and so reads it without the lock.
type mirrorFeed struct {
	*Mirror
	cursor cursor
	size   int
	// These are the events of an incomplete revision or load, and the size of their puts.
	pending     []Event
	pendingSize int
}

func (f *mirrorFeed) run() {
	for started := time.Now(); f.ctx.Err() == nil; {
		err := f.follow()
		if err == nil && f.generation == 0 && time.Since(started) > f.timeout {
			err = unavailable("the watch keeps ending before the keys are loaded; does a proxy buffer it?")
		}
		f.pending, f.pendingSize, f.cursor.deadline = nil, 0, time.Time{}
		f.update(func() {
			if f.confirmedAt = (time.Time{}); err != nil {
				f.err = err
			}
		})
		if f.cursor.reader != nil {
			f.cursor.disconnect(f.ctx)
		} else if client := f.cursor.client; f.ctx.Err() == nil {
			// Another server may accept the watch, as during an upgrade.
			client.leave(client.current.Load())
			sleep(f.ctx, retryPause)
		}
		if isLasting(err) {
			sleep(f.ctx, lastingRetryPause)
		}
	}
}

// follow applies the events of one connection.
func (f *mirrorFeed) follow() error {
	c := &f.cursor
	known := c.call.header.Get(clusterID)
	c.call.header.Set("Last-Event-ID", c.lastID)
	if err := c.connect(f.ctx); err != nil {
		return err
	}
	// The position must not outlive its cluster, even if this connection delivers nothing.
	if c.call.header.Get(clusterID) != known {
		c.lastID = loading
	}
	for block := readBlock(c.reader); block != nil; block = readBlock(c.reader) {
		c.deadline = time.Time{}
		if err := f.accept(block["event"], []byte(block["data"]), block["id"]); err != nil {
			// The next request logs in again, finds another server, or reports a lasting cause.
			if err.kind == ErrAccessDenied || (err.kind == ErrUnavailable && f.generation == 0) {
				return nil
			}
			return err
		}
	}
	return nil
}

func (f *mirrorFeed) accept(kind string, data []byte, id string) *Error {
	var change record
	if kind == "error" || (kind != "" && json.Unmarshal(data, &change) != nil) {
		return responseError(f.cursor.call.server.url, http.StatusOK, data)
	}
	if item := change.item(); item.Key != "" {
		if f.pending = append(f.pending, Event{item, EventKind(kind)}); EventKind(kind) == EventPut {
			f.pendingSize += sizeOf(item)
		}
	}
	revision, invalid := strconv.ParseUint(id[strings.LastIndex(id, ".")+1:], 10, 64)
	isComplete, size := invalid == nil && (id != loading || kind == "synced"), f.pendingSize
	if isComplete {
		size += f.keptSize()
	}
	if limit := f.cursor.call.maxBytes; size > limit {
		// A resumed watch would fail at the same revision again.
		f.cursor.lastID = loading
		detail := fmt.Sprintf("the mirror exceeds %d bytes; mirror a longer prefix, or raise MaxBytes", limit)
		return &Error{Code: "mirror_too_large", Detail: detail, Applied: AppliedNo, kind: ErrMirrorTooLarge}
	}
	if isComplete {
		f.update(func() { f.commit(revision, kind == "synced") })
		f.pending, f.pendingSize, f.size = nil, 0, size
	}
	if id != "" {
		f.cursor.lastID = id
	}
	return nil
}

// keptSize returns the size of the items that the pending events leave as they are.
func (f *mirrorFeed) keptSize() int {
	if f.cursor.lastID == loading {
		return 0
	}
	size := f.size
	for _, event := range f.pending {
		if old, exists := f.state.Get(event.Key); exists {
			size -= sizeOf(old)
		}
	}
	return size
}

func (f *mirrorFeed) commit(revision uint64, isSynced bool) {
	old, isLoad, hasChanged := f.state, f.cursor.lastID == loading, len(f.pending) > 0
	if isLoad {
		f.state.items, f.isShared = map[string]Item{}, false
	} else if f.isShared && hasChanged {
		f.state.items, f.isShared = maps.Clone(old.items), false
	}
	for _, event := range f.pending {
		if event.Kind == EventPut {
			f.state.items[event.Key] = event.Item
		} else {
			delete(f.state.items, event.Key)
		}
	}
	if f.state.Revision = revision; isLoad {
		hasChanged = f.generation == 0 || len(f.state.ChangedSince(old)) > 0
	}
	if hasChanged {
		f.generation++
	}
	if isSynced || !f.confirmedAt.IsZero() {
		f.confirmedAt, f.err = time.Now(), nil
	}
}

func sizeOf(item Item) int { return len(item.Key) + len(item.Value) + itemOverhead }
