// Package conuredbtest starts temporary nodes for the tests of an application.
package conuredbtest

import (
	"encoding/json"
	"os"
	"os/exec"
	"testing"

	"conuredb"
)

// Node is an empty node on free local ports.
type Node struct {
	Client *conuredb.Client
	// URL is that of the HTTP API, and EtcdURL that of the etcd API.
	URL, EtcdURL string
}

// Start runs the conure-db on the PATH with these further flags. The node exits and deletes its data when the test ends,
// or when this process ends in any way.
func Start(t testing.TB, flags ...string) *Node {
	t.Helper()
	command := exec.Command("conure-db", append([]string{"--temporary"}, flags...)...)
	command.Stderr = os.Stderr
	input, err := command.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	output, err := command.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := command.Start(); err != nil {
		t.Fatalf("cannot run conure-db: %v; add its directory to PATH", err)
	}
	t.Cleanup(func() {
		input.Close()
		if err := command.Wait(); err != nil {
			t.Errorf("conure-db has failed: %v", err)
		}
	})
	var addresses struct{ HTTP, Etcd string }
	if json.NewDecoder(output).Decode(&addresses) != nil {
		t.Fatal("conure-db did not start; see its error output")
	}
	client, err := conuredb.New(conuredb.Config{Servers: []string{addresses.HTTP}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return &Node{Client: client, URL: addresses.HTTP, EtcdURL: addresses.Etcd}
}
