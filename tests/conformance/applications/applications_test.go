// Package applications runs programs that were written for etcd on three members in etcd mode.
package applications

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"conuredb/conformance/internal/cluster"
)

func TestVaultKeepsSecretsAndFailsOver(t *testing.T) {
	onEachSystem(t, func(t *testing.T, store *cluster.Cluster) {
		var keys struct {
			Keys  []string `json:"keys"`
			Token string   `json:"root_token"`
		}
		call := func(addr, method, path, body, expected string) string {
			return await(t, method, "http://"+addr+"/v1/"+path, keys.Token, body, expected)
		}
		addrs := []string{cluster.ReserveAddr(t), cluster.ReserveAddr(t)}
		servers := []*cluster.Process{startVault(t, store, addrs[0]), startVault(t, store, addrs[1])}
		call(addrs[0], "GET", "sys/init", "", "false")
		created := call(addrs[0], "PUT", "sys/init", `{"secret_shares":1,"secret_threshold":1}`, "root_token")
		require.NoError(t, json.Unmarshal([]byte(created), &keys))
		for _, addr := range addrs {
			call(addr, "PUT", "sys/unseal", fmt.Sprintf(`{"key":%q}`, keys.Keys[0]), `"sealed":false`)
			call(addr, "GET", "sys/leader", "", addrs[0])
		}
		call(addrs[0], "POST", "sys/mounts/secret", `{"type":"kv"}`, "")
		call(addrs[1], "PUT", "secret/before", `{"value":"first"}`, "")

		store.Leader().Kill()
		call(addrs[1], "PUT", "secret/after", `{"value":"second"}`, "")
		// The active server has kept its lock. The standby gets it once the lease has expired.
		call(addrs[0], "GET", "sys/leader", "", `"is_self":true`)
		servers[0].Kill()
		call(addrs[1], "GET", "sys/leader", "", `"is_self":true`)
		call(addrs[1], "GET", "secret/before", "", "first")
		call(addrs[1], "GET", "secret/after", "", "second")
	})
}

func TestCoreDNSAnswersNewRecords(t *testing.T) {
	onEachSystem(t, func(t *testing.T, store *cluster.Cluster) {
		addr := cluster.ReserveAddr(t)
		host, port, _ := net.SplitHostPort(addr)
		endpoints := strings.Join(cluster.URLs(store.Nodes), " ")
		config := fmt.Sprintf("shop.test:%s {\nbind %s\netcd {\nendpoint %s\n}\n}\n", port, host, endpoints)
		start(t, "coredns", "-conf", writeFile(t, config))
		resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}}
		throughLeaderKills(store, func(round int) {
			ip := fmt.Sprintf("192.0.2.%d", round+1)
			put(t, store, "/skydns/test/shop/web", fmt.Sprintf(`{"host":%q}`, ip))
			cluster.Eventually(t, "resolving the new address", func(ctx context.Context) error {
				found, err := resolver.LookupHost(ctx, "web.shop.test.")
				if !slices.Equal(found, []string{ip}) {
					return fmt.Errorf("found %v: %v", found, err)
				}
				return nil
			})
		})
	})
}

func TestTraefikFollowsNewRoutes(t *testing.T) {
	onEachSystem(t, func(t *testing.T, store *cluster.Cluster) {
		backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprint(w, "served ", r.URL.Path)
		}))
		defer backend.Close()
		put(t, store, "traefik/http/services/shop/loadbalancer/servers/0/url", backend.URL)
		put(t, store, "traefik/http/routers/shop/service", "shop")
		addr := cluster.ReserveAddr(t)
		endpoints := strings.ReplaceAll(strings.Join(cluster.URLs(store.Nodes), ","), "http://", "")
		start(t, "traefik", "--entrypoints.web.address="+addr, "--providers.etcd.endpoints="+endpoints,
			"--global.checknewversion=false", "--global.sendanonymoususage=false")
		throughLeaderKills(store, func(round int) {
			path := fmt.Sprintf("/round%d", round)
			put(t, store, "traefik/http/routers/shop/rule", "Path(`"+path+"`)")
			await(t, "GET", "http://"+addr+path, "", "", "served "+path)
		})
	})
}

func onEachSystem(t *testing.T, test func(*testing.T, *cluster.Cluster)) {
	for _, system := range cluster.Systems(t, cluster.ConureDB) {
		t.Run(string(system), func(t *testing.T) {
			test(t, cluster.Start(t, cluster.Options{System: system, Nodes: 3, SameFlags: true}))
		})
	}
}

// throughLeaderKills calls check once, and again after each member was killed as the leader.
// One of the kills therefore hits the member that serves the program's watch.
func throughLeaderKills(store *cluster.Cluster, check func(round int)) {
	check(0)
	for i, node := range store.Nodes {
		store.MoveLeader(node)
		node.Kill()
		check(i + 1)
		store.Launch(node)
		store.AwaitHealthy()
	}
}

func startVault(t *testing.T, store *cluster.Cluster, addr string) *cluster.Process {
	config := fmt.Sprintf(`
		disable_mlock = true
		api_addr = "http://%[1]s"
		cluster_addr = "https://%[2]s"
		listener "tcp" { address = %[1]q, cluster_address = %[2]q, tls_disable = true }
		storage "etcd" { address = %[3]q, ha_enabled = "true" }
	`, addr, cluster.ReserveAddr(t), strings.Join(cluster.URLs(store.Nodes), ","))
	return start(t, "vault", "server", "-config", writeFile(t, config))
}

func start(t *testing.T, program string, args ...string) *cluster.Process {
	log := filepath.Join(t.TempDir(), program+".log")
	cluster.LogOnFailure(t, log)
	return cluster.StartProcess(t, log, program, args...)
}

func writeFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "config")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

func put(t *testing.T, store *cluster.Cluster, key, value string) {
	leader := store.Leader()
	cluster.Eventually(t, "putting "+key, func(ctx context.Context) error {
		_, err := leader.Admin().Put(ctx, key, value)
		return err
	})
}

// await repeats a request until it succeeds with a body that contains expected, and returns that body.
func await(t *testing.T, method, url, token, body, expected string) string {
	var text []byte
	client := http.Client{Timeout: cluster.Timeout}
	cluster.Eventually(t, method+" "+url, func(context.Context) error {
		// An attempt is not cut short, because Vault can be initialized only once.
		request, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
		if err != nil {
			return err
		}
		request.Header.Set("X-Vault-Token", token)
		response, err := client.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		text, err = io.ReadAll(response.Body)
		if response.StatusCode >= 300 || !strings.Contains(string(text), expected) {
			return fmt.Errorf("%s: %s", response.Status, text)
		}
		return err
	})
	return string(text)
}
