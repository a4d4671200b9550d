package scenarios

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"conuredb/conformance/internal/cluster"
)

const appKey = cluster.AppPrefix + "key"

// expectError verifies that a request fails with an error. It retries while the request fails otherwise.
func (s *scenario) expectError(what string, want error, request func(context.Context) error) {
	s.Helper()
	cluster.Eventually(s, what, func(ctx context.Context) error {
		err := request(ctx)
		if err == nil {
			s.Fatalf("%s succeeded, want %v", what, want)
		} else if errors.Is(err, want) {
			return nil
		}
		return fmt.Errorf("got %w, want %v", err, want)
	})
}

func (s *scenario) expectDenied(client *clientv3.Client, key string) {
	s.Helper()
	for name, op := range map[string]clientv3.Op{
		"get":         clientv3.OpGet(key),
		"put":         clientv3.OpPut(key, "forbidden"),
		"delete":      clientv3.OpDelete(key),
		"transaction": clientv3.OpTxn(nil, nil, []clientv3.Op{clientv3.OpGet(key)}),
	} {
		s.expectError(name+" of "+key, rpctypes.ErrPermissionDenied, func(ctx context.Context) error {
			_, err := client.Do(ctx, op)
			return err
		})
	}
	if response := receive(s, "the refusal of a watch", client.Watch(s.ctx, key)); response.Err() == nil {
		s.Fatalf("the watch of %s delivered %+v", key, response)
	}
}

// useAsApp verifies that a client of the user App has its permissions and no others, and that its
// watch and its lease survive a call of disrupt.
func (s *scenario) useAsApp(client *clientv3.Client, disrupt func()) {
	s.Helper()
	w := s.watch(client, cluster.AppPrefix, s.commit()+1)
	lease := s.grant(client, 60)
	w.expect(s.commit(clientv3.OpPut(appKey, "before", clientv3.WithLease(lease))), 1)
	s.expectDenied(client, "other")
	disrupt()
	w.expect(s.commit(clientv3.OpPut(appKey, "after", clientv3.WithLease(lease))), 1)
	retry(s, func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
		return client.KeepAliveOnce(ctx, lease)
	})
	s.put(client, appKey, "own")
	s.expectValue(client, appKey, "own")
	s.expectDenied(client, "other")
}

func TestPasswords(t *testing.T) {
	run(t, cluster.Options{Secure: true}, func(s *scenario) {
		client := s.connect(s.cluster.WithPassword(s.config(), cluster.App, cluster.Password))
		login := func(password string) func(context.Context) error {
			return func(ctx context.Context) error {
				_, err := s.admin.Authenticate(ctx, cluster.App, password)
				return err
			}
		}
		s.useAsApp(client, func() {
			s.changeLeader()
			// Other logins of the same user, such as short-lived programs make, must not disturb the client.
			for range 70 {
				s.must(cluster.Retry(s.ctx, login(cluster.Password)))
			}
		})

		retry(s, func(ctx context.Context) (*clientv3.AuthUserRevokeRoleResponse, error) {
			return s.admin.UserRevokeRole(ctx, cluster.App, cluster.App)
		})
		s.cluster.AwaitHealthy()
		s.expectDenied(client, appKey)

		retry(s, func(ctx context.Context) (*clientv3.AuthUserChangePasswordResponse, error) {
			return s.admin.UserChangePassword(ctx, cluster.App, "new password")
		})
		s.must(cluster.Retry(s.ctx, login("new password")))
		s.expectError("a login with the old password", rpctypes.ErrAuthFailed, login(cluster.Password))
		// The client's token is no longer valid, so it logs in again, with the old password.
		s.cluster.AwaitHealthy()
		s.expectError("a request with the old token", rpctypes.ErrAuthFailed, func(ctx context.Context) error {
			_, err := client.Get(ctx, appKey)
			return err
		})
	})
}

func TestCertificates(t *testing.T) {
	run(t, cluster.Options{Secure: true}, func(s *scenario) {
		client := s.connect(s.cluster.WithCertificate(s.config(), cluster.App))
		s.useAsApp(client, s.changeLeader)
		s.expectDenied(s.cluster.Client(s.cluster.WithCertificate(s.cluster.Config(s.cluster.Nodes...), cluster.Guest)), appKey)

		// Kubernetes asks for the status as a user who has only its own prefix.
		leader := s.cluster.Leader()
		retry(s, func(ctx context.Context) (*clientv3.StatusResponse, error) { return client.Status(ctx, leader.URL) })

		// The server may refuse the handshake or the request. A refused handshake appears as a timeout.
		foreign := s.cluster.ForeignCertificate(cluster.Root)
		for name, certificate := range map[string]*tls.Certificate{"no certificate": {}, "a certificate of another CA": &foreign} {
			config := s.cluster.Config(leader)
			config.DialTimeout = 0
			config.TLS.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate, nil }
			ctx, cancel := context.WithTimeout(s.ctx, time.Second)
			if _, err := s.cluster.Client(config).Get(ctx, appKey); err == nil {
				s.Errorf("a client with %s was served", name)
			}
			cancel()
		}
	})
}

// ConureDB cancels a watch whose permission is revoked, while etcd lets it run. The client panics
// if a progress response follows such a cancellation closely. Its other watches must go on.
func TestRevocationUnderProgressRequests(t *testing.T) {
	const revokedPrefix, rounds, watchesPerRound = "/revoked/", 20, 5
	run(t, cluster.Options{Secure: true}, func(s *scenario) {
		client, homeAdmin := s.connect(s.cluster.WithCertificate(s.config(), cluster.App)), s.home.Admin()
		kept := s.watch(client, cluster.AppPrefix, s.commit())
		s.inBackground(1, func(int) error {
			time.Sleep(200 * time.Microsecond)
			_ = client.RequestProgress(s.ctx) // It fails while the stream is being replaced.
			return nil
		})
		end := clientv3.GetPrefixRangeEnd(revokedPrefix)
		for range rounds {
			retry(s, func(ctx context.Context) (*clientv3.AuthRoleGrantPermissionResponse, error) {
				return homeAdmin.RoleGrantPermission(ctx, cluster.App, revokedPrefix, end, clientv3.PermissionType(clientv3.PermRead))
			})
			for range watchesPerRound {
				revoked := client.Watch(s.ctx, revokedPrefix)
				go func() {
					for range revoked {
					}
				}()
			}
			s.must(cluster.Retry(s.ctx, func(ctx context.Context) error {
				if _, err := homeAdmin.RoleRevokePermission(ctx, cluster.App, revokedPrefix, end); !errors.Is(err, rpctypes.ErrPermissionNotGranted) {
					return err
				}
				return nil
			}))
		}
		kept.awaitRevision(s.commit())
		s.changeLeader()
		kept.awaitRevision(s.commit(clientv3.OpPut(appKey, "")))
		kept.awaitRevision(s.commit())
	})
}
