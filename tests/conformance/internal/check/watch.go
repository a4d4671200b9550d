package check

import (
	"errors"
	"fmt"
	"slices"
)

// The watch guarantees, by their names in etcd's documentation.
var (
	ErrOrdered      = errors.New("watch is not ordered")
	ErrUnique       = errors.New("watch is not unique")
	ErrReliable     = errors.New("watch is not reliable")
	ErrAtomic       = errors.New("watch is not atomic")
	ErrResumable    = errors.New("watch is not resumable")
	ErrBookmarkable = errors.New("watch is not bookmarkable")
	// ErrContent means that an event differs from the change that was made.
	ErrContent = errors.New("watch delivered a wrong event")
)

// A Watch is one call of Watch for a prefix, with everything that it delivered.
type Watch struct {
	Prefix    string
	Start     int64
	PrevKV    bool
	Responses []Response
}

// Position returns the revision up to which the watch claims to have delivered everything.
func (w *Watch) Position() int64 {
	if len(w.Responses) == 0 {
		return w.Start - 1
	}
	return max(w.Start-1, w.Responses[len(w.Responses)-1].Position())
}

// Events returns all delivered events.
func (w *Watch) Events() Log {
	var events Log
	for _, response := range w.Responses {
		events = append(events, response.Events...)
	}
	return events
}

// CheckWatch verifies a watch against the log, which must reach back to the creation of its keys.
func CheckWatch(w *Watch, log Log) error {
	if err := checkSequence(w); err != nil {
		return err
	}
	pending := expectedEvents(w, log)
	for _, response := range w.Responses {
		for _, event := range response.Events {
			if len(pending) > 0 && pending[0].Revision < event.Revision {
				return fmt.Errorf("%w: it skipped %+v", skipped(w, event), pending[0])
			}
			// etcd does not document the order of the events within a revision.
			at := slices.Index(pending, event)
			if at < 0 {
				return fmt.Errorf("%w: %+v, while the next changes are %+v", ErrContent, event, pending[:min(3, len(pending))])
			}
			pending[at] = pending[0]
			pending = pending[1:]
		}
		if len(pending) > 0 && pending[0].Revision <= response.Position() {
			if len(response.Events) > 0 {
				return fmt.Errorf("%w: the response for its revision lacks %+v", ErrAtomic, pending[0])
			}
			return fmt.Errorf("%w: progress %d came before %+v", ErrBookmarkable, response.Progress, pending[0])
		}
	}
	return nil
}

// skipped names the guarantee that a gap before an event violates.
func skipped(w *Watch, event Event) error {
	if event == w.Events()[0] {
		return ErrResumable
	}
	return ErrReliable
}

// checkSequence verifies what can be seen without the log: no repetition, and no step back.
func checkSequence(w *Watch) error {
	type change struct {
		revision int64
		key      string
	}
	seen := map[change]bool{}
	var lastEvent, lastProgress int64
	for _, response := range w.Responses {
		if len(response.Events) == 0 {
			if reached := max(lastEvent, lastProgress); response.Progress < reached {
				return fmt.Errorf("%w: progress %d came after revision %d", ErrBookmarkable, response.Progress, reached)
			}
			lastProgress = response.Progress
		}
		for _, event := range response.Events {
			switch {
			case event.Revision < w.Start:
				return fmt.Errorf("%w: it starts at %d and delivered %+v", ErrResumable, w.Start, event)
			case seen[change{event.Revision, event.Key}]:
				return fmt.Errorf("%w: it repeated %+v", ErrUnique, event)
			case event.Revision < lastEvent:
				return fmt.Errorf("%w: %+v came after revision %d", ErrOrdered, event, lastEvent)
			case event.Revision <= lastProgress:
				return fmt.Errorf("%w: %+v came after progress %d", ErrBookmarkable, event, lastProgress)
			}
			seen[change{event.Revision, event.Key}], lastEvent = true, event.Revision
		}
	}
	return nil
}

// expectedEvents derives the previous records from the log instead of trusting those in it.
func expectedEvents(w *Watch, log Log) Log {
	var expected Log
	records := map[string]Record{}
	for _, event := range log.Under(w.Prefix) {
		event.Previous = Record{}
		if w.PrevKV {
			event.Previous = records[event.Key]
		}
		records[event.Key] = event.Record
		if event.Revision >= w.Start {
			expected = append(expected, event)
		}
	}
	return expected
}
