// Package apiserver runs a real kube-apiserver on a three-node cluster, with client certificates.
package apiserver

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"conuredb/conformance/internal/cluster"
)

const (
	secretBytes = 1_000_000
	secretsPath = "/api/v1/namespaces/default/secrets"
	adminToken  = "conformance"

	// startTimeout allows for decoding all Secrets into the watch cache on a busy machine.
	startTimeout = 5 * time.Minute
)

type secret struct {
	Metadata struct {
		Name string `json:"name"`
	} `json:"metadata"`
	Data map[string][]byte `json:"data"`
}

// An API server fills its watch cache with a single Range of up to 10,000 objects. It becomes
// ready only if the store serves that response, however large it is.
func TestRestartWithLargeSecrets(t *testing.T) {
	count := int(cluster.Number(t, "CONFORMANCE_SECRETS", 300))
	for _, system := range cluster.Systems(t, cluster.ConureDB) {
		t.Run(string(system), func(t *testing.T) {
			server := newServer(t, cluster.Start(t, cluster.Options{System: system, Nodes: 3, Secure: true}))
			server.start()
			for i := range count {
				server.create(newSecret(i))
			}
			server.process.Kill()
			began := time.Now()
			server.start()
			t.Logf("ready %v after the restart, with %d Secrets", time.Since(began).Round(time.Second), count)

			server.verify(count)
			// The new watch cache must also follow the store.
			server.create(newSecret(count))
			server.verify(count + 1)
		})
	}
}

// newSecret returns a Secret whose incompressible content follows from its number.
func newSecret(number int) secret {
	content := make([]byte, secretBytes)
	_, _ = rand.NewChaCha8([32]byte{byte(number), byte(number >> 8)}).Read(content) // It never fails.
	s := secret{Data: map[string][]byte{"content": content}}
	s.Metadata.Name = fmt.Sprintf("secret-%05d", number)
	return s
}

type server struct {
	t         *testing.T
	process   *cluster.Process
	args      []string
	addr, log string
	client    *http.Client
}

func newServer(t *testing.T, store *cluster.Cluster) *server {
	dir := t.TempDir()
	tokens := filepath.Join(dir, "tokens.csv")
	if err := os.WriteFile(tokens, []byte(adminToken+",admin,admin,system:masters\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := &server{t: t, addr: cluster.ReserveAddr(t), log: filepath.Join(dir, "kube-apiserver.log")}
	s.client = &http.Client{Transport: &http.Transport{TLSClientConfig: store.TLS(cluster.Guest), DisableCompression: true}}
	cluster.LogOnFailure(t, s.log)

	host, port, _ := net.SplitHostPort(s.addr)
	// A node's certificate is valid for loopback, so the API server can use it as its serving certificate.
	root, serving := store.Files(cluster.Root), store.Files(store.Nodes[0].Name)
	s.args = []string{
		"--etcd-servers=" + strings.Join(cluster.URLs(store.Nodes), ","),
		"--etcd-cafile=" + root.CA,
		"--etcd-certfile=" + root.Cert,
		"--etcd-keyfile=" + root.Key,
		"--bind-address=" + host,
		"--advertise-address=" + host,
		"--secure-port=" + port,
		"--endpoint-reconciler-type=none",
		"--tls-cert-file=" + serving.Cert,
		"--tls-private-key-file=" + serving.Key,
		"--token-auth-file=" + tokens,
		"--authorization-mode=RBAC",
		"--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file=" + serving.Cert,
		"--service-account-signing-key-file=" + serving.Key,
	}
	return s
}

// start starts the API server and waits until it is ready.
func (s *server) start() {
	s.process = cluster.StartProcess(s.t, s.log, cluster.Program(s.t, "CONFORMANCE_KUBE_APISERVER"), s.args...)
	ctx, cancel := context.WithTimeout(s.t.Context(), startTimeout)
	defer cancel()
	for {
		_, _, err := s.request(ctx, http.MethodGet, "/readyz", nil)
		if err == nil {
			return
		}
		if deadline, _ := ctx.Deadline(); s.process.Exited() || time.Until(deadline) < 5*time.Second {
			s.t.Fatalf("the API server did not become ready: %v", err)
		}
		time.Sleep(250 * time.Millisecond)
	}
}

func (s *server) create(object secret) {
	body, err := json.Marshal(object)
	if err != nil {
		s.t.Fatal(err)
	}
	cluster.Eventually(s.t, "creating "+object.Metadata.Name, func(ctx context.Context) error {
		// A conflict means that an earlier attempt succeeded.
		if status, _, err := s.request(ctx, http.MethodPost, secretsPath, body); status != http.StatusConflict {
			return err
		}
		return nil
	})
}

// verify compares the watch cache with the Secrets that were created.
func (s *server) verify(count int) {
	var list struct{ Items []secret }
	cluster.Eventually(s.t, "listing the Secrets", func(context.Context) error {
		// resourceVersion=0 is served from the watch cache. Encoding the list may exceed the timeout of
		// one attempt, so this uses the test's context.
		_, body, err := s.request(s.t.Context(), http.MethodGet, secretsPath+"?resourceVersion=0", nil)
		if err == nil {
			err = json.Unmarshal(body, &list)
		}
		if err == nil && len(list.Items) != count {
			err = fmt.Errorf("got %d of %d", len(list.Items), count)
		}
		return err
	})
	for i, got := range list.Items {
		if want := newSecret(i); got.Metadata != want.Metadata || !bytes.Equal(got.Data["content"], want.Data["content"]) {
			s.t.Fatalf("item %d, %s, differs from %s", i, got.Metadata.Name, want.Metadata.Name)
		}
	}
}

// request returns the status and the body of the response. A status other than 2xx is an error.
func (s *server) request(ctx context.Context, method, path string, body []byte) (int, []byte, error) {
	request, err := http.NewRequestWithContext(ctx, method, "https://"+s.addr+path, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	request.Header.Set("Authorization", "Bearer "+adminToken)
	request.Header.Set("Content-Type", "application/json")
	response, err := s.client.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	if err == nil && response.StatusCode/100 != 2 {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, body)
	}
	return response.StatusCode, body, err
}
