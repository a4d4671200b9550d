package conuredb

import (
	"fmt"
	"time"
)

// Option modifies a call.
type Option func(*call)

// WithTTL makes the key of a put expire.
func WithTTL(ttl time.Duration) Option { return parameter("ttl", milliseconds(ttl)) }

// KeepTTL makes a put keep the expiry time or the lease of its key.
func KeepTTL() Option { return parameter("ttl", "keep") }

// WithLease attaches the key of a put to a lease.
func WithLease(id string) Option { return parameter("lease", id) }

// IfRevision makes a put or delete fail with [ErrConditionFailed] unless the key was last written at this revision.
func IfRevision(revision uint64) Option {
	return func(r *call) { r.header.Set("If-Match", fmt.Sprintf(`"%d"`, revision)) }
}

// IfAbsent makes a put fail with [ErrConditionFailed] if the key exists.
func IfAbsent() Option { return func(r *call) { r.header.Set("If-None-Match", "*") } }

// Min makes an add fail with [OutOfBounds] instead of storing a lower sum.
func Min(sum int64) Option { return parameter("min", sum) }

// Max makes an add fail with [OutOfBounds] instead of storing a higher sum.
func Max(sum int64) Option { return parameter("max", sum) }

// Overwrite lets a copy or rename replace an existing key.
func Overwrite() Option { return parameter("overwrite", true) }

// AtRevision reads an earlier state.
func AtRevision(revision uint64) Option { return parameter("revision", revision) }

// Stale reads a node's local state, which needs no leader.
func Stale() Option { return parameter("stale", true) }

// MaxStale is like [Stale], if that state is at most this old.
func MaxStale(age time.Duration) Option {
	return func(r *call) {
		Stale()(r)
		r.query.Set("max_stale", milliseconds(age))
	}
}

// Start sets the first key of a scan.
func Start(key string) Option { return parameter("start", key) }

// End sets the exclusive end of a scan.
func End(key string) Option { return parameter("end", key) }

// Contains restricts a scan to the keys that contain a text.
func Contains(text string) Option { return parameter("contains", text) }

// Reverse scans in descending order.
func Reverse() Option { return parameter("reverse", true) }

// KeysOnly omits the values of a scan.
func KeysOnly() Option { return parameter("keys_only", true) }

// Limit sets the most keys that a scan reads in total, or that a page has, or the most folders.
func Limit(keys int) Option { return func(r *call) { r.maxItems = &keys } }

// Delimiter sets the end of a folder's name for [Client.Folders]. The default is "/".
func Delimiter(text string) Option { return parameter("delimiter", text) }

// PageSize sets the number of keys that a scan fetches at a time.
func PageSize(keys int) Option { return parameter("limit", keys) }

// FromRevision sets the first revision that a watch delivers.
func FromRevision(revision uint64) Option { return parameter("from_revision", revision) }

// WithPrevious makes [Watcher.Changes] report each key as it was before the change.
func WithPrevious() Option { return parameter("prev", true) }

// MaxBytes limits the keys and values of a mirror, plus 256 bytes per key. The default is 64 MiB.
func MaxBytes(limit int) Option { return func(r *call) { r.maxBytes = limit } }

// lastPage tells the server that no page follows a full one, so that it pins no revision.
func lastPage(r *call) { r.header.Set("X-Conure-Last-Page", "true") }

func parameter(name string, value any) Option {
	return func(r *call) { r.query.Set(name, fmt.Sprint(value)) }
}

func milliseconds(d time.Duration) string { return fmt.Sprintf("%dms", d.Milliseconds()) }
