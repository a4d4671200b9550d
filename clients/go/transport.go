package conuredb

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strconv"
	"strings"
	"time"
)

const (
	// attemptTimeout is longer than a node takes to refuse a write for lack of a quorum.
	attemptTimeout = 7 * time.Second
	// A body above largeBodyBytes may take long on a slow link, so only the deadline of its call limits it.
	largeBodyBytes = 64 << 10
	initialBackoff = 50 * time.Millisecond
	// idempotencyKey is in lower case so that net/http does not see it. It would repeat the write by itself, and hide an
	// attempt that may have been applied.
	idempotencyKey = "idempotency-key"
)

// call is a request with the state of its attempts.
type call struct {
	method, path string
	query        url.Values
	header       http.Header
	body         []byte
	timeout      time.Duration // of one attempt
	result       any           // receives the JSON response
	isStream     bool
	isWrite      bool
	maxBytes     int  // of a mirror
	maxItems     *int // of a scan
	lane         lane

	applied  Applied
	server   *server
	response *http.Response
	cancel   context.CancelCauseFunc // ends a stream
}

// session numbers idempotency keys. It has one write in flight, so each write borrows one.
type session struct {
	id       string
	sequence uint64
}

func newCall(method, path string, query url.Values, result any, options ...Option) *call {
	r := &call{method: method, path: path, query: query, header: http.Header{}, result: result, applied: AppliedNo}
	if result != nil {
		r.header.Set("Accept", "application/json")
	}
	for _, option := range options {
		option(r)
	}
	return r
}

func (c *Client) write(ctx context.Context, r *call) error {
	if r.isWrite = true; len(r.body) <= largeBodyBytes {
		r.timeout = attemptTimeout
	}
	return c.send(ctx, r)
}

// number gives a write its idempotency key, and returns the function that frees the session.
func (c *Client) number(r *call) func() {
	var s session
	c.mu.Lock()
	if last := len(c.sessions) - 1; last >= 0 {
		s, c.sessions = c.sessions[last], c.sessions[:last]
	} else {
		s.id = fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
	}
	c.mu.Unlock()
	s.sequence++
	r.header[idempotencyKey] = []string{s.id + ":" + strconv.FormatUint(s.sequence, 10)}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.sessions = append(c.sessions, s)
	}
}

func (c *Client) send(ctx context.Context, r *call) error {
	deadline := c.deadline(ctx)
	if !r.isStream {
		if err := c.enter(ctx, r.lane, deadline); err != nil {
			return err
		}
		defer c.exit(r.lane)
	}
	if r.isWrite {
		defer c.number(r)()
	}
	var err *Error
	token := c.token.Load()
	for logsIn := c.config.User != "" && token == nil; ; logsIn = true {
		if logsIn {
			if err = c.logIn(ctx, token, deadline); err != nil {
				break
			}
		}
		if token = c.token.Load(); token != nil && *token != "" {
			r.header.Set("Authorization", "Bearer "+*token)
		}
		if err = c.retry(ctx, r, deadline); err == nil {
			return nil
		}
		if logsIn || c.config.User == "" || err.Code != "unauthorized" {
			break
		}
	}
	// A failed condition is certain: had an earlier attempt been applied, the server would have returned that result.
	if !r.isWrite {
		err.Applied = AppliedNo
	} else if err.kind != ErrConditionFailed {
		err.Applied = r.applied
	}
	return err
}

func (c *Client) logIn(ctx context.Context, rejected *string, deadline time.Time) *Error {
	if err := c.enter(ctx, loginLane, deadline); err != nil {
		return err
	}
	defer c.exit(loginLane)
	if c.token.Load() != rejected {
		return nil
	}
	var result struct{ Token string }
	r := newCall(http.MethodPost, "/login", nil, &result)
	r.header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(c.config.User+":"+c.config.Password)))
	// These two codes mean that the server has no users.
	if err := c.retry(ctx, r, deadline); err != nil && err.Code != "bad_body" && err.Code != "not_found" {
		return err
	}
	c.token.Store(&result.Token)
	return nil
}

func (c *Client) retry(ctx context.Context, r *call, deadline time.Time) *Error {
	// A KVS node that has left its store refuses such a request, and the next server gets it.
	if c.servers > 1 {
		r.header.Set("X-Conure-Require", "member")
	}
	var refusal, err *Error
	var slowestRefusal time.Duration
	r.server = c.current.Load()
	for failures := 1; ctx.Err() == nil; failures++ {
		sent := time.Now()
		if err = c.attempt(ctx, r, deadline.Sub(sent)); err == nil {
			return nil
		}
		r.applied = max(r.applied, err.Applied)
		if err.kind != ErrUnavailable {
			return err
		}
		// After a missed deadline the server is left too, or short calls would never get past one that hangs.
		if ctx.Err() != context.Canceled {
			r.server = c.leave(r.server)
		}
		if err.Code != "unreachable" {
			refusal, slowestRefusal = err, max(slowestRefusal, time.Since(sent))
		}
		var pause time.Duration
		if failures%c.servers == 0 {
			pause = backoff(failures/c.servers-1, initialBackoff)
		}
		// An attempt that the deadline cuts off would turn "not applied" into "unknown".
		if time.Until(deadline) <= pause+slowestRefusal*5/4+initialBackoff {
			return cmp.Or(refusal, err)
		}
		sleep(ctx, pause)
	}
	if err != nil {
		return aborted(fmt.Errorf("%w (after %s)", ctx.Err(), cmp.Or(refusal, err).Detail))
	}
	return aborted(ctx.Err())
}

func (c *Client) attempt(ctx context.Context, r *call, timeLeft time.Duration) (failure *Error) {
	deadline := time.Now().Add(timeLeft)
	ctx, r.cancel = context.WithCancelCause(ctx)
	stop := c.supervise(r.server, false, min(timeLeft, cmp.Or(r.timeout, timeLeft)), r.cancel)
	defer func() {
		if stop(); failure != nil || !r.isStream {
			r.cancel(nil)
		}
	}()
	base := r.server.url
	if r.path == "/login" {
		// The store below /eventual has the users of its cluster.
		base = strings.TrimSuffix(base, "/eventual")
	}
	unreachable := func(err error, applied Applied) *Error {
		return &Error{"unreachable", base + ": " + err.Error(), applied, ErrUnavailable, err}
	}
	var wasConnected bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { wasConnected = true }})
	request, err := http.NewRequestWithContext(ctx, r.method, base+r.path+"?"+r.query.Encode(), bytes.NewReader(r.body))
	if err == nil {
		request.Header = r.header.Clone()
		r.response, err = c.http.RoundTrip(request)
	}
	if err != nil && wasConnected {
		return unreachable(err, AppliedUnknown)
	} else if err != nil {
		return unreachable(err, AppliedNo)
	}
	isSuccess := r.response.StatusCode == http.StatusOK && r.response.Header.Get("X-Conure-Served-By") != ""
	if isSuccess && r.isStream {
		return nil
	}
	defer r.response.Body.Close()
	if r.timeout > 0 && r.response.ContentLength > largeBodyBytes {
		stop()
		stop = c.supervise(r.server, false, time.Until(deadline), r.cancel)
	}
	body, err := io.ReadAll(r.response.Body)
	switch {
	case err != nil && isSuccess:
		return unreachable(err, AppliedYes)
	case err != nil:
		return unreachable(err, AppliedUnknown)
	case !isSuccess || (r.result != nil && json.Unmarshal(body, r.result) != nil):
		return responseError(base, r.response.StatusCode, body)
	}
	return nil
}

func backoff(failures int, initial time.Duration) time.Duration {
	half := min(time.Second, initial<<min(failures, 10)) / 2
	return half + rand.N(half)
}

// sleep waits for a time, or until the context ends.
func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
