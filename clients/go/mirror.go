package conuredb

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"
)

const (
	defaultMaxBytes = 64 << 20
	// The server sends a heartbeat every second.
	maxSilence = 5 * time.Second
)

// Mirror is a local copy of the keys with a prefix. It is safe for concurrent use. During an outage, and after
// [Mirror.Close], it shows its last state. The values of its items are shared, and must not be modified.
type Mirror struct {
	ctx     context.Context
	cancel  context.CancelFunc
	timeout time.Duration

	mu          sync.RWMutex
	state       Snapshot
	isShared    bool      // whether a snapshot has the items, so that they must be copied before a change
	generation  int       // the number of states so far
	confirmedAt time.Time // of the last message, while the stream is in sync
	err         error
	updated     chan struct{} // closed and replaced by every update
}

// Snapshot holds the keys of a mirror at one revision. It never changes.
type Snapshot struct {
	Revision uint64
	items    map[string]Item
}

// Mirror loads the keys with a prefix, and keeps them current until [Mirror.Close]. The context ends only the load.
// It takes [MaxBytes].
func (c *Client) Mirror(ctx context.Context, prefix string, options ...Option) (*Mirror, error) {
	r := newCall(http.MethodGet, "/watch", url.Values{"prefix": {prefix}, "initial": {"true"}}, nil, options...)
	r.isStream, r.timeout, r.maxBytes = true, attemptTimeout, cmp.Or(r.maxBytes, defaultMaxBytes)
	m := &Mirror{timeout: c.config.Timeout, updated: make(chan struct{})}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	go (&mirrorFeed{Mirror: m, cursor: cursor{client: c, call: r}}).run()
	if err := m.wait(ctx, func() bool { return m.generation > 0 }); err != nil {
		m.Close()
		return nil, err
	}
	return m, nil
}

// Get reads a key locally. Use a [Mirror.Snapshot] to read several at one revision.
func (m *Mirror) Get(key string) (Item, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Get(key)
}

// Snapshot returns all keys at one revision.
func (m *Mirror) Snapshot() Snapshot {
	snapshot, _ := m.share()
	return snapshot
}

// Revision returns the revision of the store that the mirror shows.
func (m *Mirror) Revision() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Revision
}

// IsCurrent reports whether the mirror has caught up, and has heard from its server in the last 5 s.
func (m *Mirror) IsCurrent() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.ctx.Err() == nil && time.Since(m.confirmedAt) < maxSilence
}

// Err returns the last failure since the mirror was current.
func (m *Mirror) Err() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.err
}

// WaitFor waits until the mirror includes a revision. It fails with [ErrUnavailable] after the client's timeout.
func (m *Mirror) WaitFor(ctx context.Context, revision uint64) error {
	limited, cancel := context.WithTimeout(ctx, m.timeout)
	defer cancel()
	err := m.wait(limited, func() bool { return m.state.Revision >= revision })
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return unavailable(fmt.Sprintf("the mirror is at revision %d, and has not reached %d in time", m.Revision(), revision))
	}
	return err
}

// Changes yields the current state, and again after each change until [Mirror.Close]. A slow reader skips states.
// [ErrAccessDenied], [ErrMirrorTooLarge] or the error of the context ends the sequence.
func (m *Mirror) Changes(ctx context.Context) iter.Seq2[Snapshot, error] {
	return func(yield func(Snapshot, error) bool) {
		for snapshot, seen := (Snapshot{}), 0; ; {
			err := m.wait(ctx, func() bool { return m.generation > seen && ctx.Err() == nil })
			if snapshot, seen = m.share(); m.ctx.Err() != nil || !yield(snapshot, err) || err != nil {
				return
			}
		}
	}
}

// Close ends the updates.
func (m *Mirror) Close() { m.cancel() }

// Get returns a key, and whether it exists.
func (s Snapshot) Get(key string) (Item, bool) {
	item, exists := s.items[key]
	return item, exists
}

// Len returns the number of keys.
func (s Snapshot) Len() int { return len(s.items) }

// Items returns the keys in order.
func (s Snapshot) Items() []Item {
	return slices.SortedFunc(maps.Values(s.items), func(a, b Item) int { return cmp.Compare(a.Key, b.Key) })
}

// ChangedSince returns the keys that were written or deleted since an earlier snapshot, in order.
func (s Snapshot) ChangedSince(earlier Snapshot) (keys []string) {
	for key, item := range s.items {
		// A recreated store reuses revisions.
		if old := earlier.items[key]; old.Revision != item.Revision || !bytes.Equal(old.Value, item.Value) {
			keys = append(keys, key)
		}
	}
	for key := range earlier.items {
		if _, exists := s.items[key]; !exists {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func (m *Mirror) share() (_ Snapshot, generation int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.isShared = true
	return m.state, m.generation
}

func (m *Mirror) update(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
	close(m.updated)
	m.updated = make(chan struct{})
}

func (m *Mirror) wait(ctx context.Context, isReached func() bool) error {
	for {
		m.mu.RLock()
		isDone, isLoaded, err, updated := isReached(), m.generation > 0, m.err, m.updated
		m.mu.RUnlock()
		if isDone {
			return nil
		}
		if err != nil && (!isLoaded || isLasting(err)) {
			return err
		}
		select {
		case <-updated:
		case <-ctx.Done():
			return aborted(ctx.Err())
		case <-m.ctx.Done():
			return aborted(errors.New("the mirror is closed"))
		}
	}
}

func isLasting(err error) bool {
	return errors.Is(err, ErrAccessDenied) || errors.Is(err, ErrMirrorTooLarge)
}
