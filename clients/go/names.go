package conuredb

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"
)

const (
	// slowLookup is the time after which a connection uses the last answer, while the lookup goes on for the next one.
	slowLookup = 250 * time.Millisecond
	// nextAddressDelay is the time after which another address of a name is tried too (RFC 8305).
	nextAddressDelay = 250 * time.Millisecond
	// missingNamePeriod is the time for which the addresses of a name that seems not to exist stay in use. With
	// myhostname in nsswitch.conf, that is how the C library reports an outage of the name servers.
	missingNamePeriod = 5 * time.Minute
)

// names resolves host names apart from connecting, and keeps the last answers. If the first of two name servers is down,
// each lookup takes longer than a connect timeout.
type names struct {
	lookup func(ctx context.Context, host string) ([]string, error)

	mu     sync.Mutex
	byHost map[string]*name // one for each server
}

type name struct {
	addresses           []string
	err                 error
	isAnswered, wasSlow bool
	missingSince        time.Time
	pending             chan struct{} // closed at the end of the lookup in progress
}

// isLookingUp reports whether the first lookup of a host is in progress. Its server cannot have responded yet.
func (n *names) isLookingUp(host string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.byHost[host] != nil && !n.byHost[host].isAnswered
}

func (n *names) resolve(ctx context.Context, host string) ([]string, error) {
	n.mu.Lock()
	entry := n.byHost[host]
	if entry == nil {
		entry = &name{}
		n.byHost[host] = entry
	}
	if entry.pending == nil {
		entry.pending = make(chan struct{})
		go n.refresh(host, entry)
	}
	before := *entry
	n.mu.Unlock()
	var timeout <-chan time.Time
	if before.wasSlow {
		return before.addresses, before.err
	} else if before.isAnswered {
		timeout = time.After(slowLookup)
	}
	select {
	case <-before.pending:
	case <-timeout:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return entry.addresses, entry.err
}

// refresh keeps the last addresses if the lookup fails, unless the name has not existed for missingNamePeriod.
func (n *names) refresh(host string, entry *name) {
	started := time.Now()
	addresses, err := n.lookup(context.Background(), host)
	var dnsError *net.DNSError
	n.mu.Lock()
	defer n.mu.Unlock()
	isMissing := errors.As(err, &dnsError) && dnsError.IsNotFound
	if isMissing && entry.missingSince.IsZero() {
		entry.missingSince = started
	}
	if err == nil || len(entry.addresses) == 0 || isMissing && started.Sub(entry.missingSince) >= missingNamePeriod {
		entry.addresses, entry.err, entry.missingSince = addresses, err, time.Time{}
	}
	entry.isAnswered, entry.wasSlow = true, time.Since(started) >= slowLookup
	close(entry.pending)
	entry.pending = nil
}

// dial returns the first connection to any address of the name.
func (n *names) dial(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{Timeout: connectTimeout}
	host, port, err := net.SplitHostPort(address)
	if err != nil || net.ParseIP(host) != nil {
		return dialer.DialContext(ctx, network, address)
	}
	addresses, err := n.resolve(ctx, host)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	connected, failed := make(chan net.Conn), make(chan error, len(addresses))
	for running := 0; running+len(addresses) > 0; {
		var next <-chan time.Time
		if len(addresses) > 0 {
			go func(target string) {
				conn, err := dialer.DialContext(ctx, network, target)
				if err != nil {
					failed <- err
					return
				}
				select {
				case connected <- conn:
				case <-ctx.Done():
					conn.Close()
					failed <- ctx.Err()
				}
			}(net.JoinHostPort(addresses[0], port))
			addresses, running, next = addresses[1:], running+1, time.After(nextAddressDelay)
		}
		select {
		case conn := <-connected:
			return conn, nil
		case err = <-failed:
			running--
		case <-next:
		}
	}
	if err == nil {
		err = &net.DNSError{Err: "no address", Name: host, IsNotFound: true}
	}
	return nil, err
}
