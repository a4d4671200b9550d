// Package cluster runs clusters of etcd or ConureDB as processes on loopback, and injects faults.
//
// Both systems are managed through the etcd API alone, so a test does not depend on which one it
// has. The package needs Linux. Its methods must be called from the test's own goroutine.
package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A System is an implementation of the etcd API.
type System string

const (
	Etcd     System = "etcd"
	ConureDB System = "conuredb"
)

// Options describe a cluster.
type Options struct {
	System System
	Nodes  int
	// SameFlags runs ConureDB in etcd mode, and gives both systems only addresses and credentials.
	SameFlags bool
	// Secure turns on TLS and authentication, with the users Root, App and Guest.
	Secure bool
	// Relays routes peer traffic through relays, which Isolate and PeerDelay need.
	Relays bool
	// PeerDelay is the one-way latency between nodes.
	PeerDelay time.Duration
}

// A Cluster is a set of running nodes. It is stopped when the test ends.
type Cluster struct {
	Options
	Nodes []*Node

	t            testing.TB
	dir          string
	secret       string
	network      *network
	namesCreated int
}

// A Node is one member. A replacement keeps its addresses and gets a new name and ID.
type Node struct {
	*Process
	Name string
	ID   uint64
	// URL is the client endpoint.
	URL string

	clientAddr, httpAddr, httpsAddr string
	// The node listens on peerAddr. Its peers dial advertisedAddr, which may be a relay.
	peerAddr, advertisedAddr string
	// joins is true if the node is added to a running cluster.
	joins bool
	admin *clientv3.Client
}

// Admin returns a client of this node alone that may do everything.
func (n *Node) Admin() *clientv3.Client { return n.admin }

// Start starts a cluster and waits until all of its nodes serve requests.
func Start(t testing.TB, options Options) *Cluster {
	t.Helper()
	c := &Cluster{Options: options, t: t, dir: t.TempDir(), secret: rand.Text()}
	scheme := "http://"
	if c.Secure {
		scheme = "https://"
		c.createCertificates()
	}
	if c.Relays {
		c.network = newNetwork(t, c.PeerDelay)
	}
	for range options.Nodes {
		n := &Node{clientAddr: ReserveAddr(t), httpAddr: ReserveAddr(t), httpsAddr: ReserveAddr(t), peerAddr: ReserveAddr(t)}
		n.URL, n.advertisedAddr = scheme+n.clientAddr, n.peerAddr
		if c.Relays {
			n.advertisedAddr = c.network.relay(t, n)
		}
		c.assignName(n)
		c.Nodes = append(c.Nodes, n)
	}
	for _, n := range c.Nodes {
		c.Launch(n)
	}
	for _, n := range c.Nodes {
		n.admin = c.Client(c.Config(n))
	}
	c.AwaitHealthy()
	if c.Secure {
		c.enableAuth()
	}
	return c
}

// Launch starts the process of a node that is not running.
func (c *Cluster) Launch(n *Node) {
	c.t.Helper()
	if c.System == Etcd {
		n.Process = StartProcess(c.t, c.logFile(n), Program(c.t, "CONFORMANCE_ETCD"), c.etcdArgs(n)...)
	} else if c.SameFlags {
		args := append([]string{"etcd"}, c.etcdArgs(n)...)
		n.Process = StartProcess(c.t, c.logFile(n), Program(c.t, "CONFORMANCE_CONURE_DB"), args...)
	} else {
		n.Process = StartProcess(c.t, c.logFile(n), Program(c.t, "CONFORMANCE_CONURE_DB"), c.conureArgs(n)...)
	}
	if c.Relays {
		c.network.register(n)
	}
}

// AwaitHealthy waits until all members are voters, and each that was not killed has served a
// linearizable read. These have then applied every write that was acknowledged before the call.
func (c *Cluster) AwaitHealthy() {
	c.t.Helper()
	for _, n := range c.Nodes {
		if n.killed {
			continue
		}
		Eventually(c.t, "waiting for "+n.Name, func(ctx context.Context) error {
			if n.Exited() {
				c.t.Fatalf("%s is not running", n.Name)
			}
			if _, err := n.admin.Get(ctx, "health"); err != nil {
				return err
			}
			list, err := n.admin.MemberList(ctx)
			if err != nil {
				return err
			}
			ready := slices.DeleteFunc(list.Members, func(m *pb.Member) bool {
				return m.IsLearner || len(m.ClientURLs) == 0
			})
			if len(ready) != len(c.Nodes) {
				return fmt.Errorf("%d of %d members are voters with a client URL", len(ready), len(c.Nodes))
			}
			n.ID = list.Header.MemberId
			return nil
		})
	}
}

// Leader waits until the running nodes agree on a leader among them, and returns it.
func (c *Cluster) Leader() *Node {
	c.t.Helper()
	var leader *Node
	Eventually(c.t, "waiting for a leader", func(ctx context.Context) (err error) {
		leader, err = c.findLeader(ctx)
		return err
	})
	return leader
}

func (c *Cluster) findLeader(ctx context.Context) (*Node, error) {
	running := slices.DeleteFunc(slices.Clone(c.Nodes), (*Node).Exited)
	var leader uint64
	for i, n := range running {
		status, err := pb.NewMaintenanceClient(n.admin.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
		if err != nil {
			return nil, err
		}
		if i > 0 && status.Leader != leader {
			return nil, errors.New("the nodes name different leaders")
		}
		leader = status.Leader
	}
	for _, n := range running {
		if n.ID == leader {
			return n, nil
		}
	}
	return nil, fmt.Errorf("the leader %x is not a running node", leader)
}

// Others returns the running nodes except n.
func (c *Cluster) Others(n *Node) []*Node {
	return slices.DeleteFunc(slices.Clone(c.Nodes), func(other *Node) bool { return other == n || other.Exited() })
}

// MoveLeader makes target the leader.
func (c *Cluster) MoveLeader(target *Node) {
	c.t.Helper()
	Eventually(c.t, "moving the leadership to "+target.Name, func(ctx context.Context) error {
		leader, err := c.findLeader(ctx)
		if err == nil && leader != target {
			_, err = leader.admin.MoveLeader(ctx, target.ID)
		}
		return err
	})
}

// Isolate holds back all peer traffic to and from n until Heal is called. Clients still reach n.
func (c *Cluster) Isolate(n *Node) { c.network.isolate(n) }

// Heal ends a partition.
func (c *Cluster) Heal() { c.network.isolate(nil) }

// Replace removes a member and adds a new one with an empty disk at the same addresses.
func (c *Cluster) Replace(n *Node) {
	c.t.Helper()
	admin := c.Others(n)[0].admin
	Eventually(c.t, "removing "+n.Name, func(ctx context.Context) error {
		_, err := admin.MemberRemove(ctx, n.ID)
		return ignore(err, rpctypes.ErrMemberNotFound)
	})
	n.Discard()
	if err := os.RemoveAll(c.dataDir(n)); err != nil {
		c.t.Fatal(err)
	}
	c.assignName(n)
	n.joins = true

	// ConureDB adds a member that is running, etcd one that has not started yet.
	if c.System == ConureDB {
		c.Launch(n)
	}
	Eventually(c.t, "adding "+n.Name, func(ctx context.Context) error {
		_, err := admin.MemberAdd(ctx, []string{"http://" + n.advertisedAddr})
		return ignore(err, rpctypes.ErrPeerURLExist)
	})
	if c.System == Etcd {
		c.Launch(n)
	}
}

func (c *Cluster) assignName(n *Node) {
	c.namesCreated++
	n.Name = fmt.Sprintf("node%d", c.namesCreated)
	LogOnFailure(c.t, c.logFile(n))
	if c.Secure {
		c.cert("node", n.Name, "127.0.0.1")
	}
}

func (c *Cluster) dataDir(n *Node) string { return filepath.Join(c.dir, n.Name) }
func (c *Cluster) logFile(n *Node) string { return filepath.Join(c.dir, n.Name+".log") }

// ignore hides the error with which a repeated request reports that an earlier attempt succeeded.
func ignore(err, done error) error {
	if errors.Is(err, done) {
		return nil
	}
	return err
}
