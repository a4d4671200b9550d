package conuredb

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// The kinds of [Error], for [errors.Is].
var (
	ErrNotFound        = errors.New("conuredb: key not found")
	ErrUnavailable     = errors.New("conuredb: no server could serve the call in time")
	ErrConditionFailed = errors.New("conuredb: condition failed")
	ErrHistoryTrimmed  = errors.New("conuredb: the revision is no longer retained")
	ErrAccessDenied    = errors.New("conuredb: access denied")
	ErrLeaseLost       = errors.New("conuredb: the lease has ended, or may have")
	ErrLocked          = errors.New("conuredb: the lock is taken")
	ErrMirrorTooLarge  = errors.New("conuredb: the mirror exceeds its limit")
)

// Applied tells whether any attempt of a failed write took effect.
type Applied string

// The values of [Applied], in ascending order.
const (
	AppliedNo      Applied = "no"
	AppliedUnknown Applied = "unknown"
	AppliedYes     Applied = "yes"
)

// Error is a failed call. It wraps the error of the network or of the context, if there is one.
type Error struct {
	// Code is the server's error code, or "unreachable", "aborted", "bad_response", "lease_lost", "locked"
	// or "mirror_too_large".
	Code    string
	Detail  string
	Applied Applied

	kind, cause error
}

func (e *Error) Error() string {
	notes := map[Applied]string{AppliedUnknown: "; the write may have been applied", AppliedYes: "; the write was applied"}
	return "conuredb: " + e.Detail + notes[e.Applied]
}

// Is reports whether target is the kind of this error.
func (e *Error) Is(target error) bool { return target == e.kind }

func (e *Error) Unwrap() error { return e.cause }

// OutOfBounds is the cause of an [ErrConditionFailed] if an add would cross [Min] or [Max], for [errors.As].
type OutOfBounds struct {
	// Key is the counter, Current its value, and TTL the time until it expires, or 0.
	Key     string
	Current int64
	TTL     time.Duration
}

func (e *OutOfBounds) Error() string {
	return fmt.Sprintf("conuredb: the counter %q is %d", e.Key, e.Current)
}

var kinds = map[string]error{
	"key_not_found":    ErrNotFound,
	"condition_failed": ErrConditionFailed,
	"out_of_bounds":    ErrConditionFailed,
	"revision_trimmed": ErrHistoryTrimmed,
	"unauthorized":     ErrAccessDenied,
	"forbidden":        ErrAccessDenied,
	"local_only":       ErrAccessDenied,
	"lease_not_found":  ErrLeaseLost,
}

// responseError converts a problem document, or the response of a proxy or of another program.
func responseError(server string, status int, body []byte) *Error {
	var problem struct {
		Error
		record
		Status  int
		Current int64 `json:"current_value,string"`
		TTLMs   int64 `json:"ttl_ms"`
	}
	e := &problem.Error
	if json.Unmarshal(body, &problem) == nil && e.Code != "" && e.Applied != "" {
		status = problem.Status
	} else {
		e.Code, e.Applied = "bad_response", AppliedUnknown
		e.Detail = fmt.Sprintf("status %d is not from ConureDB's HTTP API: %.200q", status, summary(body))
		if status >= 300 && status < 500 {
			e.Applied = AppliedNo
		}
	}
	e.Detail, e.kind = server+": "+e.Detail, kinds[e.Code]
	switch e.Code {
	case "out_of_bounds":
		e.cause = &OutOfBounds{problem.item().Key, problem.Current, time.Duration(problem.TTLMs) * time.Millisecond}
	case "method_not_allowed":
		e.Detail += "; this server may be older than the client, and need an upgrade"
	}
	if slices.Contains([]int{307, 408, 429, 502, 503, 504}, status) {
		e.kind = ErrUnavailable
	}
	return e
}

var htmlTitle, htmlTag = regexp.MustCompile(`(?i)<title[^>]*>([^<]+)`), regexp.MustCompile(`<[^>]*>?`)

// summary returns the start of a text as one line, or of an HTML page its title or else its text.
func summary(body []byte) string {
	text := strings.TrimSpace(string(body[:min(len(body), 4096)]))
	if title := htmlTitle.FindStringSubmatch(text); strings.HasPrefix(text, "<") && title != nil {
		text = title[1]
	} else if strings.HasPrefix(text, "<") {
		text = htmlTag.ReplaceAllString(text, " ")
	}
	return strings.Join(strings.Fields(text), " ")
}

func aborted(cause error) *Error {
	return &Error{Code: "aborted", Detail: cause.Error(), Applied: AppliedNo, cause: cause}
}

func unavailable(detail string) *Error {
	return &Error{Code: "unreachable", Detail: detail, Applied: AppliedNo, kind: ErrUnavailable}
}

// wasRefused reports whether err has one of these codes, and certainly had no effect.
func wasRefused(err error, codes ...string) bool {
	var e *Error
	return errors.As(err, &e) && e.Applied == AppliedNo && slices.Contains(codes, e.Code)
}
