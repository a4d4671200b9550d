package cluster

import (
	"context"
	"crypto/tls"
	"os/exec"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// The users of a secure cluster. Each has a client certificate and the password Password.
const (
	// Root may do everything.
	Root = "root"
	// App may read and write the keys below AppPrefix.
	App = "app"
	// Guest has no role.
	Guest = "guest"

	Password  = "correct horse"
	AppPrefix = "/app/"
)

// reconnectQuickly replaces gRPC's backoff, which starts at one second and grows to two minutes.
var reconnectQuickly = grpc.WithConnectParams(grpc.ConnectParams{
	Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.5, MaxDelay: 500 * time.Millisecond},
	MinConnectTimeout: attemptTimeout,
})

// Config returns the configuration of a client of the given nodes. In a secure cluster the client
// authenticates as Root.
func (c *Cluster) Config(nodes ...*Node) clientv3.Config {
	config := clientv3.Config{
		Endpoints:   URLs(nodes),
		DialTimeout: attemptTimeout,
		DialOptions: []grpc.DialOption{reconnectQuickly},
		Logger:      zap.NewNop(),
	}
	if c.Secure {
		config.TLS = c.TLS(Root)
	}
	return config
}

// WithCertificate makes a client authenticate by a user's certificate.
func (c *Cluster) WithCertificate(config clientv3.Config, user string) clientv3.Config {
	config.TLS = c.TLS(user)
	return config
}

// WithPassword makes a client log in. It presents Guest's certificate, because etcd requires one.
func (c *Cluster) WithPassword(config clientv3.Config, user, password string) clientv3.Config {
	config.TLS, config.Username, config.Password = c.TLS(Guest), user, password
	return config
}

// Client connects a client, which is closed when the test ends.
func (c *Cluster) Client(config clientv3.Config) *clientv3.Client {
	c.t.Helper()
	var client *clientv3.Client
	Eventually(c.t, "connecting", func(context.Context) (err error) {
		client, err = clientv3.New(config)
		return err
	})
	c.t.Cleanup(func() { client.Close() })
	return client
}

// URLs returns the client endpoints of the nodes.
func URLs(nodes []*Node) []string {
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.URL)
	}
	return urls
}

// Files are the paths of the PEM files of a user or node.
type Files struct{ CA, Cert, Key string }

// Files returns the files of a user or node.
func (c *Cluster) Files(name string) Files {
	dir := c.certDir(name)
	return Files{filepath.Join(dir, "ca.crt"), filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key")}
}

// TLS returns a client configuration that trusts the cluster's CA and presents a user's certificate.
func (c *Cluster) TLS(user string) *tls.Config {
	c.t.Helper()
	files := c.Files(user)
	config, err := transport.TLSInfo{TrustedCAFile: files.CA, CertFile: files.Cert, KeyFile: files.Key}.ClientConfig()
	if err != nil {
		c.t.Fatal(err)
	}
	return config
}

// ForeignCertificate returns a certificate for a user from a CA that the cluster does not trust.
func (c *Cluster) ForeignCertificate(user string) tls.Certificate {
	c.t.Helper()
	foreign := &Cluster{t: c.t, dir: c.t.TempDir()}
	foreign.createCertificates()
	files := foreign.Files(user)
	certificate, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil {
		c.t.Fatal(err)
	}
	return certificate
}

func (c *Cluster) certDir(name string) string { return filepath.Join(c.dir, "certs", name) }

func (c *Cluster) createCertificates() {
	c.cert("ca")
	for _, user := range []string{Root, App, Guest} {
		c.cert("user", user)
	}
}

// cert runs `conure-db cert`. etcd gets the same certificates as ConureDB.
func (c *Cluster) cert(args ...string) {
	c.t.Helper()
	cmd := exec.Command(Program(c.t, "CONFORMANCE_CONURE_DB"), append([]string{"cert"}, args...)...)
	cmd.Dir = c.dir
	if output, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("%v: %v: %s", cmd, err, output)
	}
}

func (c *Cluster) enableAuth() {
	c.t.Helper()
	admin := c.Nodes[0].admin
	for _, user := range []string{Root, App, Guest} {
		Eventually(c.t, "adding the user "+user, func(ctx context.Context) error {
			_, err := admin.UserAdd(ctx, user, Password)
			return ignore(err, rpctypes.ErrUserAlreadyExist)
		})
	}
	for _, role := range []string{Root, App} {
		Eventually(c.t, "adding the role "+role, func(ctx context.Context) error {
			if _, err := admin.RoleAdd(ctx, role); ignore(err, rpctypes.ErrRoleAlreadyExist) != nil {
				return err
			}
			_, err := admin.UserGrantRole(ctx, role, role)
			return err
		})
	}
	Eventually(c.t, "enabling authentication", func(ctx context.Context) error {
		end, readWrite := clientv3.GetPrefixRangeEnd(AppPrefix), clientv3.PermissionType(clientv3.PermReadWrite)
		if _, err := admin.RoleGrantPermission(ctx, App, AppPrefix, end, readWrite); err != nil {
			return err
		}
		_, err := admin.AuthEnable(ctx)
		return err
	})
	// A linearizable read at each node ensures that it has applied the change.
	c.AwaitHealthy()
}
