# Example configuration of a ConureDB node, with every setting and its default.
#
# A line that starts with "#" without a following space is a setting at its default. Remove the "#" to change it. Each
# setting can also be given as an environment variable (CONURE_NODE_ID, CONURE_LIMITS__MAX_VALUE_BYTES) or a flag; both
# override this file.
#
#   conure-db --config THIS_FILE --check-config
#
# validates the file and prints the effective configuration. Sizes accept KiB to TiB, Mi, MB; durations accept ms, s, m, h
# and d.

# ── The node and its addresses ──────────────────────────────────────────────────────────────────────────────────────

# The name of the node, unique in its cluster: 1 to 64 characters from A-Z a-z 0-9 . _ -
#node_id: node1

# The directory for all of the node's data. Only one node can use it at a time.
#data_dir: ./data

# The address on which the node listens for its peers.
#raft_addr: 127.0.0.1:7001

# The address that peers connect to. Default: raft_addr. Required if raft_addr is a wildcard address (":7001").
#raft_advertise_addr: 127.0.0.1:7001

# The HTTP listen address. An empty host means all interfaces: until there are users, only clients on this machine are
# served. With tls_dir, the default is loopback only.
#http_addr: ":8081"

# Whether other machines get full access while there are no users, and are admitted as nodes without a cluster secret.
#open: false

# Whether the gateway of the node's container counts as this machine. The image sets this.
#trust_gateway: false

# Whether loopback clients may read /status, /raft/config and /raft/stats without credentials.
#local_status: false

# The protections that the node may lack although it, or its store, has had them. Default: none. Example:
# drop_protections: [login, client_cert_auth, cluster_secret, tls, encryption]
#drop_protections: []

# The directory of this node's certificates, as created by `conure-db cert`. Default: none, so nothing is encrypted.
#tls_dir: /etc/conuredb/tls

# The HTTPS listen address. Default: port 8443 on the host of http_addr, if tls_dir is set.
#https_addr: ":8443"

# Whether to also communicate with peers that do not use TLS, while a cluster migrates to TLS.
#tls_mixed: false

# Whether, with TLS, a port without it serves other machines if it listens for them.
#plain_http: true

# Whether every client port requires a certificate signed by the CA, loopback included.
#client_cert_auth: false

# Whether the web console is served at /ui/.
#console: true

# The URL advertised to clients and used in redirects. Default: derived from the other addresses.
#http_advertise_addr: http://127.0.0.1:8081

# The listen address of the metaStore API, in which every path is a key. Default: disabled.
#bare_http_addr: ":9121"

# The listen address of the etcd API, or none to disable it. Default: loopback only.
#etcd_addr: 127.0.0.1:2379

# The URL advertised to etcd clients. Default: derived from etcd_addr.
#etcd_advertise_url: http://127.0.0.1:2379

# Origins whose web pages may send requests to this node (CORS). Default: none. Example:
# http_origins: [https://panel.example, http://localhost:3000]
#http_origins: []

# Host names that local clients may use for this node, besides localhost, IP addresses and private domains. Default:
# none. Example:
# http_hosts: [db.example]
#http_hosts: []

# The Raft addresses of the initial members, identical on each. The first node bootstraps the cluster once the others
# confirm that they belong to none. Default: none. Example:
# cluster: [node1.example:7001, node2.example:7001, node3.example:7001]
#cluster: []

# Whether a node without data bootstraps a new cluster. Default: true, unless seeds or cluster is set.
#bootstrap: true

# HTTP addresses of nodes to send join requests to, retried until one succeeds. Default: none. Example:
# seeds: [http://node1.example:8081, http://node2.example:8081]
#seeds: []

# Whether the node only joins an existing cluster and never bootstraps one.
#join: false

# Whether the process exits when the node is removed from the cluster.
#exit_when_removed: false

# Whether to also serve an eventually consistent store under /eventual. Must be the same on all nodes.
#eventual: false

# The shared secret that authenticates peers, identical on all nodes. Default: none, so peers must be on this machine.
# Prefer cluster_secret_file.
#cluster_secret: "a long random text"

# A file that contains the secret, as an alternative to cluster_secret.
#cluster_secret_file: /etc/conuredb/secret

# Whether to also accept peers without a secret, while a cluster gets its first one.
#cluster_secret_mixed: false

# The previous secret during a rotation, or a file that contains it. It is accepted for as long as it is set. Default:
# none.
#former_cluster_secret: "another long random text"
#former_cluster_secret_file: /etc/conuredb/former-secret

# A file with a token that grants full access to this node, even before any user exists. Default: none.
#admin_token_file: /etc/conuredb/admin-token

# A file with the password of the admin root, whom a store without users gets before it serves any client.
#root_password_file: /etc/conuredb/root-password

# `conure-db init` writes a file like this one, with secrets in place of their files: root_password_hash, encryption_key,
# and instead of tls_dir the PEM texts tls.ca, tls.certificate, tls.key and tls.crl.

# How a follower handles a request that needs the leader: forward it, or redirect the client (307).
#follower_mode: forward

# The maximum time that a linearizable read waits.
#barrier_timeout: 3s

# off, error, warn, info, debug or trace, optionally per target: "info,conuredb::http=debug".
# PUT /log-level changes it at runtime.
#log_level: info

# text, or json for one object per line.
#log_format: text

# The requests recorded in the audit log with their caller, regardless of log_level: none, changes or all.
#audit: changes

# Requests slower than this are logged at level warn. At most 1h; 0s disables it.
#log_slow_request: 1s

# Threads that serve clients, for each of HTTP and the etcd API. At most 256; 0 is one per available CPU, from 2 to 16.
#workers: 0

# The memory that the node divides into its budgets, at least 64MiB. 0 means that of the machine or container.
#memory_bytes: 0

# The memory that the node can count on, such as a pod's request. It divides that, but at least what its settings need. 0 means none.
#memory_request_bytes: 0

# The size of the store from which writes that grow it are refused, at least 1MiB. 0 means no limit.
#quota_bytes: 0

# The location of the continuous backup: an existing directory, or s3://, gs:// or az://BUCKET/PATH.
#backup_to: s3://acme/prod

# The keys that encrypt data files and backups, one per line: from a file outside data_dir, or from a program.
#encryption_key_file: /etc/conuredb/key
#encryption_key_command: vault kv get -field=key secret/conuredb

# ── Limits per node ─────────────────────────────────────────────────────────────────────────────────────────────────

limits:
  # Maximum value size, 1KiB to 64MiB. Larger values get 413.
  #max_value_bytes: 8MiB

  # Maximum number of writes in flight. A few more may wait; beyond that, heavy clients get 429.
  #max_inflight_writes: 1024

  # Maximum number of reads in flight. Further reads get 429.
  #max_inflight_reads: 4096

  # Maximum number of open connections of each API, if the open file limit allows it. Further clients wait. Unless it is
  # set, it grows with the memory.
  #max_connections: 10000

  # Maximum size of the request line and headers, 16KiB to 128KiB. Larger requests get 431.
  #max_header_bytes: 32KiB

  # Maximum number of items in one page of a scan, regardless of the requested limit.
  #max_scan_results: 10000

  # Maximum number of states pinned for paginated scans. Beyond it, revisions share a state, or the least needed is evicted.
  #max_pinned_scans: 64

  # Maximum number of comparisons in a transaction, and of operations in each branch, 1 to 1024. Larger transactions get
  # 400.
  #max_txn_ops: 128

  # Maximum body size of a transaction, 1KiB to 64MiB. Larger bodies get 413.
  #max_txn_bytes: 4MiB

  # Maximum number of open watches. Further watches get 429.
  # Unless it is set, it grows with the memory.
  #max_watchers: 65536

# ── Timeouts ────────────────────────────────────────────────────────────────────────────────────────────────────────

timeouts:
  # How long a write waits for its outcome before it fails with 504.
  #write: 5s

  # How long a client may take to send the request headers, and again to send the body (else 408). Also limits one page
  # of a scan.
  #request: 30s

  # How long a node waits for requests in flight when it shuts down.
  #shutdown: 10s

  # How long a node behind a load balancer waits for its clients to leave, before it stops or is removed.
  #drain: 8s

# ── Raft and storage ────────────────────────────────────────────────────────────────────────────────────────────────

raft:
  # The interval between the leader's heartbeats. At most half of election_timeout_min.
  #heartbeat_interval: 100ms

  # The range of the randomized election timeout. A leader whose machine is unreachable is replaced after the minimum;
  # one that hangs, after 4/3 of the minimum. The minimum must cover three round trips between
  # nodes. If only one is set, the other follows from it.
  #election_timeout_min: 1s
  #election_timeout_max: 2s

  # The amount of log that triggers the next checkpoint, at least 1MiB. Larger values mean fewer checkpoints and a
  # longer replay. The log on disk grows to three times this size, or sixteen times while a follower catches up from a
  # snapshot. 0 means 64MiB, rising to 1GiB while many writes are scattered over a large store.
  #checkpoint_log_bytes: 0

  # Log entries retained before a checkpoint, so that a follower that lags by fewer needs no snapshot.
  #keep_log_entries: 10000

  # The rate limit for sending a snapshot to a follower that cannot catch up from the log. With 0, it takes what the disks and the link can spare.
  #snapshot_bytes_per_second: 0

  # The maximum drift between two nodes' clocks during election_timeout_min, such as 50ms. 0s disables
  # consistency=lease.
  #lease_clock_drift: 0s

storage:
  # The size of the page cache, at least 1MiB. 0 means a share of memory_bytes, up to a quarter.
  #cache_bytes: 0

  # The size of a preallocated log segment: at most 1GiB, and at least 1MiB more than limits.max_value_bytes and
  # limits.max_txn_bytes. Two segments are reserved for when the disk is full.
  #log_segment_bytes: 16MiB

  # A directory for the Raft log, for example on a dedicated disk. Default: the log is in data_dir.
  #log_dir: /mnt/log/conuredb

  # How this node stores new values: value (zstd for each value), dictionary (after `conuresh compact` has trained one) or off.
  #compression: value

  # The rate at which the background scrub rereads and verifies pages and log records, at most 1GiB. 0 disables it.
  #scrub_bytes_per_second: 4MiB

  # History retention, for revision=, history and watches: number of changes, bytes and age (0s for no age limit). The
  # last ten minutes, up to 2 GiB, may exceed a size limit that is not set here. The leader's settings apply to the
  # cluster.
  #history_max_changes: 65536
  #history_max_bytes: 64MiB
  #history_max_age: 0s

# ── Membership ──────────────────────────────────────────────────────────────────────────────────────────────────────

membership:
  # Remove a member that has been unreachable for this long, provided that three voters remain and a quorum of them
  # responds. At least 10s; 0s means never.
  #remove_dead_after: 0s

  # Keep the number of voters odd: learners are promoted in pairs, and one of four voters is demoted to learner.
  #odd_voters: false

  # Whether a node that detects corruption replaces its data: if a quorum of the other nodes responds, it wipes its data
  # and copies everything from them.
  #replace_damaged: true

  # Whether a removed node requests to rejoin the next time it starts.
  #rejoin: false
  # How long an empty node listens for the call of an existing store before it creates one.
  #listen_time: 2s

backup:
  # The shortest time between two uploads.
  #interval: 500ms

  # How far back every revision can be restored. 0s deletes nothing.
  #retention: 7d

  # The time between snapshots.
  #snapshot_interval: 24h

  # The time between two verifications, which read back the newest snapshot and the log after it.
  #verify_interval: 6h

  # The download rate of a verification.
  #verify_bytes_per_second: 8MiB

  # The additional log that a node keeps while the location is unreachable.
  #max_log_bytes: 1GiB

  # Whether a node that would bootstrap a cluster restores the newest state instead.
  #restore_if_empty: false
