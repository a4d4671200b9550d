package cluster

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	chunkBytes = 32 << 10
	// chunksInFlight bounds what one direction of a connection buffers.
	chunksInFlight = 256
)

// A network relays the connections between nodes. It delays their bytes, and holds them back
// during a partition, as TCP does while packets are lost.
type network struct {
	delay time.Duration

	mu       sync.Mutex
	changed  *sync.Cond
	isolated *Node
	pids     map[*Node]int
}

func newNetwork(t testing.TB, delay time.Duration) *network {
	w := &network{delay: delay, pids: map[*Node]int{}}
	w.changed = sync.NewCond(&w.mu)
	t.Cleanup(func() { w.isolate(nil) })
	return w
}

// register records the current process of a node.
func (w *network) register(n *Node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pids[n] = n.cmd.Process.Pid
}

func (w *network) isolate(n *Node) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isolated = n
	w.changed.Broadcast()
}

// relay starts a relay to the peer port of a node and returns its address.
func (w *network) relay(t testing.TB, to *Node) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go w.serve(conn, to)
		}
	}()
	return listener.Addr().String()
}

func (w *network) serve(caller net.Conn, to *Node) {
	defer caller.Close()
	callee, err := net.Dial("tcp", to.peerAddr)
	if err != nil {
		return
	}
	// The lookup is slow, and needed only during a partition.
	from := sync.OnceValue(func() *Node { return w.owner(caller) })
	go w.forward(callee, caller, from, to)
	w.forward(caller, callee, from, to)
}

// forward copies one direction of a connection, and closes both sides when it ends.
func (w *network) forward(dst, src net.Conn, from func() *Node, to *Node) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, chunksInFlight)
	go func() {
		defer close(chunks)
		buffer := make([]byte, chunkBytes)
		for {
			count, err := src.Read(buffer)
			if err != nil {
				return
			}
			chunks <- chunk{bytes.Clone(buffer[:count]), time.Now().Add(w.delay)}
		}
	}()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		w.awaitLink(from, to)
		if _, err := dst.Write(c.data); err != nil {
			src.Close()
		}
	}
	dst.Close()
}

// awaitLink blocks while either end of a connection is isolated.
func (w *network) awaitLink(from func() *Node, to *Node) {
	w.mu.Lock()
	isolated := w.isolated
	w.mu.Unlock()
	if isolated == nil || isolated != to && isolated != from() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.isolated == isolated {
		w.changed.Wait()
	}
}

// owner returns the node that opened a connection, or nil if it has closed its socket since.
// All nodes call from 127.0.0.1, so they are told apart by the sockets that /proc lists for them.
func (w *network) owner(conn net.Conn) *Node {
	socket := "socket:[" + callerInode(conn) + "]"
	w.mu.Lock()
	defer w.mu.Unlock()
	for n, pid := range w.pids {
		descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
		for _, descriptor := range descriptors {
			if target, _ := os.Readlink(descriptor); target == socket {
				return n
			}
		}
	}
	return nil
}

// callerInode returns the inode of the socket at the other end of a loopback connection.
func callerInode(conn net.Conn) string {
	port := func(addr net.Addr) string { return fmt.Sprintf(":%04X", addr.(*net.TCPAddr).Port) }
	local, remote := port(conn.RemoteAddr()), port(conn.LocalAddr())
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		panic(fmt.Sprintf("partitions need /proc/net/tcp: %v", err))
	}
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) > 9 && strings.HasSuffix(fields[1], local) && strings.HasSuffix(fields[2], remote) {
			return fields[9]
		}
	}
	return ""
}
