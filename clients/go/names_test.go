package conuredb

import (
	"context"
	"net"
	"testing"
	"time"
)

func TestConnectionUsesTheLastAnswerWhileALookupHangsOrFails(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	results := make(chan error, 1)
	n := &names{byHost: map[string]*name{}, lookup: func(context.Context, string) ([]string, error) {
		if err := <-results; err != nil {
			return nil, err
		}
		// Nothing listens at the first address.
		return []string{"::1", "127.0.0.1"}, nil
	}}
	connects := func() bool {
		conn, err := n.dial(context.Background(), "tcp", "node:"+port)
		return err == nil && conn.Close() == nil
	}
	for _, result := range []error{nil, &net.DNSError{IsTimeout: true}, &net.DNSError{IsNotFound: true}} {
		results <- result
		if !connects() {
			t.Fatalf("no connection after the result %v", result)
		}
		for len(results) > 0 {
			connects()
		}
	}
	if !connects() {
		t.Fatal("no connection while a lookup hangs")
	}
	n.mu.Lock()
	n.byHost["node"].missingSince = time.Now().Add(-missingNamePeriod)
	n.mu.Unlock()
	results <- &net.DNSError{IsNotFound: true}
	for {
		if _, err := n.resolve(context.Background(), "node"); err != nil {
			return
		}
		select {
		case results <- &net.DNSError{IsNotFound: true}:
		default:
		}
	}
}
