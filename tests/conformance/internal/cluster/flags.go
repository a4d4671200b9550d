package cluster

import "strings"

func (c *Cluster) etcdArgs(n *Node) []string {
	var members []string
	for _, member := range c.Nodes {
		members = append(members, member.Name+"=http://"+member.advertisedAddr)
	}
	args := []string{
		"--name=" + n.Name,
		"--data-dir=" + c.dataDir(n),
		"--listen-client-urls=" + n.URL,
		"--advertise-client-urls=" + n.URL,
		"--listen-peer-urls=http://" + n.peerAddr,
		"--initial-advertise-peer-urls=http://" + n.advertisedAddr,
		"--initial-cluster=" + strings.Join(members, ","),
		"--log-level=warn",
	}
	if !c.SameFlags {
		args = append(args,
			// ConureDB's fixed interval.
			"--watch-progress-notify-interval=5s",
			// The remaining flags only save time. No test cuts the power.
			"--unsafe-no-fsync",
			"--bcrypt-cost=4",
			"--strict-reconfig-check=false",
			"--heartbeat-interval=50",
			"--election-timeout=500",
		)
	}
	if n.joins {
		args = append(args, "--initial-cluster-state=existing")
	}
	if c.Secure {
		files := c.Files(n.Name)
		args = append(args, "--client-cert-auth", "--trusted-ca-file="+files.CA,
			"--cert-file="+files.Cert, "--key-file="+files.Key)
		// A follower rejects etcd's simple tokens until it has applied the login, which ends a watch
		// that resumes there. Signed tokens are valid at once. Any file that all members share can
		// serve as the HMAC key.
		args = append(args, "--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key="+files.CA)
	}
	return args
}

// conureArgs sets addresses and credentials only, so that the default limits and timeouts are tested.
func (c *Cluster) conureArgs(n *Node) []string {
	args := []string{
		"--node-id=" + n.Name,
		"--data-dir=" + c.dataDir(n),
		"--etcd-addr=" + n.clientAddr,
		"--etcd-advertise-url=" + n.URL,
		"--http-addr=" + n.httpAddr,
		"--raft-addr=" + n.peerAddr,
		"--raft-advertise-addr=" + n.advertisedAddr,
	}
	if n.joins {
		args = append(args, "--bootstrap=false")
	} else if len(c.Nodes) > 1 {
		var members []string
		for _, member := range c.Nodes {
			members = append(members, member.advertisedAddr)
		}
		args = append(args, "--cluster="+strings.Join(members, ","))
	}
	if c.Secure {
		args = append(args, "--tls-dir="+c.certDir(n.Name), "--https-addr="+n.httpsAddr,
			"--cluster-secret="+c.secret)
	}
	return args
}
