package conuredb

import (
	"context"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"
)

const (
	requestProbeInterval = time.Second
	streamProbeInterval  = 3 * time.Second
	probeTimeout         = 1500 * time.Millisecond
)

var errSilent = errors.New("no response")

// server is an element of the ring of servers.
type server struct {
	url, host string
	next      *server

	mu                   sync.Mutex // held during a probe, which all waiting calls share
	probedAt             time.Time
	isSilent, isNotReady bool
}

// leave returns the next server, and makes later calls begin there.
func (c *Client) leave(s *server) *server {
	c.current.CompareAndSwap(s, s.next)
	return s.next
}

// supervise cancels a request after the timeout, or earlier if its server is silent, until stop is called. A timeout
// alone cannot tell a hung server from one that waits for an election or has no events, so /readyz is probed. A stream
// also leaves a server that is not ready, because that may have stopped receiving changes.
func (c *Client) supervise(s *server, isStream bool, timeout time.Duration, cancel context.CancelCauseFunc) (stop func()) {
	ctx, done := context.WithCancel(context.Background())
	interval := requestProbeInterval
	if isStream {
		interval = streamProbeInterval
	}
	first := min(interval, timeout)
	timer := time.AfterFunc(first, func() {
		limit := time.AfterFunc(timeout-first, func() { cancel(errSilent) })
		context.AfterFunc(ctx, func() { limit.Stop() })
		for s.next != s && ctx.Err() == nil {
			if isSilent, isNotReady := c.probe(s); (isSilent || isStream && isNotReady) && ctx.Err() == nil {
				cancel(errSilent)
			}
			sleep(ctx, interval)
		}
	})
	return func() {
		timer.Stop()
		done()
	}
}

func (c *Client) probe(s *server) (isSilent, isNotReady bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.probedAt) < requestProbeInterval {
		return s.isSilent, s.isNotReady
	}
	if c.names.isLookingUp(s.host) {
		return false, false
	}
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	// New has validated the URL.
	request, _ := http.NewRequestWithContext(ctx, http.MethodGet, s.url+"/readyz", nil)
	response, err := c.http.RoundTrip(request)
	s.isNotReady = err == nil && response.StatusCode == http.StatusServiceUnavailable
	if err == nil {
		_, _ = io.Copy(io.Discard, response.Body)
		response.Body.Close()
	}
	// A server that refuses connections may be completing its last requests.
	s.probedAt, s.isSilent = time.Now(), ctx.Err() != nil
	return s.isSilent, s.isNotReady
}
