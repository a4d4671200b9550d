// Package conuredb is the Go client of ConureDB.
//
// A [Client] fails over between its servers, and applies each write once however often it is retried. Keys are strings,
// which may hold any bytes.
package conuredb

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"
)

const (
	defaultTimeout = 15 * time.Second
	connectTimeout = 2 * time.Second
)

// Config holds the settings of a client. Only Servers is required.
type Config struct {
	// Servers are URLs such as http://node1:8081.
	Servers []string
	// With User and Password, the client logs in, and again when its token expires.
	User, Password string
	Token          string
	// TLS holds the CA and any client certificate. With it, a server without a scheme means https.
	TLS *tls.Config
	// Timeout ends a call, including all waits and retries. The default is 15 s.
	Timeout time.Duration
}

// String describes the settings without the password and the token, so that they can be logged.
func (c Config) String() string {
	return fmt.Sprintf("{Servers:%v User:%s Timeout:%v}", c.Servers, c.User, c.Timeout)
}

// GoString is like String, for the verb %#v.
func (c Config) GoString() string { return "conuredb.Config" + c.String() }

// String describes the client without its credentials.
func (c *Client) String() string { return "conuredb.Client" + c.config.String() }

// GoString is like String, for the verb %#v.
func (c *Client) GoString() string { return c.String() }

// Client is a client of one cluster. It is safe for concurrent use.
type Client struct {
	config  Config
	http    *http.Transport
	names   names
	servers int
	current atomic.Pointer[server]
	token   atomic.Pointer[string]
	lanes   [len(laneWidths)]chan struct{}

	mu       sync.Mutex
	sessions []session // idle ones
}

// New creates a client. It connects with the first call.
func New(config Config) (*Client, error) {
	if len(config.Servers) == 0 {
		return nil, errors.New("conuredb: no servers; give at least one URL, such as http://127.0.0.1:8081")
	}
	scheme := "http://"
	if config.TLS != nil {
		scheme = "https://"
	}
	servers := make([]server, len(config.Servers))
	for i, address := range config.Servers {
		if address = strings.TrimSpace(address); !strings.Contains(address, "://") {
			address = scheme + address
		}
		u, err := url.Parse(address)
		if err != nil || u.Host == "" || u.User != nil || u.RawQuery != "" || (u.Scheme != "http" && u.Scheme != "https") {
			return nil, fmt.Errorf("conuredb: Servers[%d] is invalid; give a URL such as http://node1:8081", i)
		}
		servers[i].host = u.Hostname()
		servers[i].url, servers[i].next = strings.TrimRight(address, "/"), &servers[(i+1)%len(servers)]
	}
	if config.Timeout != 0 && config.Timeout < time.Microsecond {
		return nil, fmt.Errorf("conuredb: Timeout is %v; give a duration such as 5 * time.Second", config.Timeout)
	}
	if strings.ContainsFunc(strings.TrimSpace(config.Token), unicode.IsControl) {
		return nil, errors.New("conuredb: Token has control characters; copy it again")
	}
	config.Timeout = cmp.Or(config.Timeout, defaultTimeout)
	c := &Client{config: config, servers: len(servers)}
	c.names.lookup, c.names.byHost = net.DefaultResolver.LookupHost, map[string]*name{}
	for lane, width := range laneWidths {
		c.lanes[lane] = make(chan struct{}, width)
	}
	c.http = &http.Transport{
		DialContext:         c.names.dial,
		TLSClientConfig:     config.TLS,
		TLSHandshakeTimeout: attemptTimeout,
		MaxIdleConnsPerHost: 256,
		IdleConnTimeout:     30 * time.Second,
		DisableCompression:  true,
	}
	c.current.Store(&servers[0])
	if token := strings.TrimSpace(config.Token); token != "" {
		c.token.Store(&token)
	}
	return c, nil
}

// Close closes the idle connections. Watches end with their contexts, and leases with [Lease.Release].
func (c *Client) Close() { c.http.CloseIdleConnections() }
