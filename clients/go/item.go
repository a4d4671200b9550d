package conuredb

import (
	"cmp"
	"encoding/json"
	"time"
)

// Item is a key and its value.
type Item struct {
	Key   string
	Value []byte
	// Revision is that of the key's last write.
	Revision, CreateRevision, Version uint64
	Lease                             string
	// TTL is the time until the key expires, or 0. [Client.Get] and [Client.Touch] report it.
	TTL time.Duration
	// Time and User tell when its last write was made, and by whom. They are zero if the store has not recorded that.
	Time time.Time
	User string
}

// Text returns the value as a string.
func (i Item) Text() string { return string(i.Value) }

// JSON decodes the value into v.
func (i Item) JSON(v any) error { return json.Unmarshal(i.Value, v) }

// Event is a change of a key. Unless it is a put, only Key, Revision, Time and User are set.
type Event struct {
	Item
	Kind EventKind
}

// Change is an event together with the key as it was before.
type Change struct {
	Event
	// Previous is set if the key existed and the watch has [WithPrevious].
	Previous *Item
}

// EventKind tells how a key has changed.
type EventKind string

// The values of [EventKind].
const (
	EventPut    EventKind = "put"
	EventDelete EventKind = "delete"
	EventExpire EventKind = "expire"
)

// record is an item or a version in the HTTP API.
type record struct {
	Key, Value, Lease string
	User              string
	Kind              EventKind
	Revision, Version uint64
	Previous          *record
	KeyBytes          []byte `json:"key_base64"`
	ValueBytes        []byte `json:"value_base64"`
	ModRevision       uint64 `json:"mod_revision"`
	CreateRevision    uint64 `json:"create_revision"`
	TimeMs            int64  `json:"time_ms"`
}

func (r record) item() Item {
	var written time.Time
	if r.TimeMs != 0 {
		written = time.UnixMilli(r.TimeMs)
	}
	return Item{
		Key:            r.Key + string(r.KeyBytes),
		Value:          append([]byte(r.Value), r.ValueBytes...),
		Revision:       cmp.Or(r.ModRevision, r.Revision),
		CreateRevision: r.CreateRevision,
		Version:        r.Version,
		Lease:          r.Lease,
		Time:           written,
		User:           r.User,
	}
}

func (r record) change(kind EventKind) *Change {
	change := &Change{Event: Event{r.item(), kind}}
	if r.Previous != nil {
		previous := r.Previous.item()
		previous.Key, change.Previous = change.Key, &previous
	}
	return change
}
