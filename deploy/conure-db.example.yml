# Settings of a node of ConureDB: every one that there is, with its default.
#
# A line that begins with "#" and no blank is a setting at its default. Take the "#" away to change it. Each can also be
# given as an environment variable (CONURE_NODE_ID, CONURE_LIMITS__MAX_VALUE_BYTES) or a flag, which overrule this file.
#
#   conure-db --config THIS_FILE --check-config
#
# says whether it is right, and prints what is in force. Sizes take KiB, MiB and GiB, durations ms, s, m, h and d.

# ── The node and its addresses ──────────────────────────────────────────────────────────────────────────────────────

# The name of the node, unique in its cluster: 1 to 64 of A-Z a-z 0-9 . _ -
#node_id: node1

# The directory for all of the node's data. One node uses it at a time.
#data_dir: ./data

# Where the node listens for its peers.
#raft_addr: 127.0.0.1:7001

# Where peers connect to it. Not set: as raft_addr. It has to be set when that names every interface (":7001").
#raft_advertise_addr: 127.0.0.1:7001

# Where HTTP is served. No host means every interface: everybody who reaches the port can do everything. With tls_dir only
# this machine reaches it, unless it is set.
#http_addr: ":8081"

# The directory of this node's certificates, as `conure-db cert` makes it. Not set: nothing is encrypted.
#tls_dir: /etc/conuredb/tls

# Where HTTPS is served. Not set: on port 8443 of every interface, where there is a tls_dir.
#https_addr: ":8443"

# Whether nodes without TLS are spoken with, too, while a cluster changes over.
#tls_mixed: false

# The URL that clients and redirects are told. Not set: made from the others.
#http_advertise_addr: http://127.0.0.1:8081

# Where the API of metaStore is served, on which every path is a key. Not set: nowhere.
#bare_http_addr: ":9121"

# Where etcd's API is served; none for nowhere. Only this machine reaches it, unless it is set.
#etcd_addr: 127.0.0.1:2379

# The URL that clients of that API are told. Not set: made from etcd_addr.
#etcd_advertise_url: http://127.0.0.1:2379

# Origins whose web pages may ask this node. Not set: none. Such as
# http_origins: [https://panel.example, http://localhost:3000]
#http_origins: []

# Names by which programs on this machine reach the node, beside localhost, addresses and private domains. Not set: none. Such as
# http_hosts: [db.example]
#http_hosts: []

# The Raft addresses of all nodes that found a cluster together, the same list on each. The first founds it when the others
# belong to none. Not set: none. Such as
# cluster: [node1.example:7001, node2.example:7001, node3.example:7001]
#cluster: []

# Whether a node without data founds a cluster. Not set: it does, unless it has seeds or a list.
#bootstrap: true

# HTTP addresses of nodes to ask for membership, again and again until one lets this node in. Not set: none. Such as
# seeds: [http://node1.example:8081, http://node2.example:8081]
#seeds: []

# Whether the node joins a cluster and never founds one.
#join: false

# Whether the program ends when its node was removed from the cluster.
#exit_when_removed: false

# Whether an eventually consistent store is served beside that of the cluster, below /eventual; the same on all nodes.
#eventual: false

# What peers must prove to know, the same on all nodes. Not set: no proof is asked for. Better in a file of its own.
#cluster_secret: "a long random text"

# A file that holds the secret, instead.
#cluster_secret_file: /etc/conuredb/secret

# The secret that is being replaced, or the file that holds it, which counts as long as it is set. Not set: there is none.
#former_cluster_secret: "another long random text"
#former_cluster_secret_file: /etc/conuredb/former-secret

# A file with a token whose holder may do everything at this node, also before there are users. Not set: there is none.
#admin_token_file: /etc/conuredb/admin-token

# What a follower does with a request that needs the leader: forward it, or redirect the client (307).
#follower_mode: forward

# The longest a linearizable read waits.
#barrier_timeout: 3s

# off, error, warn, info, debug or trace, also by target: "info,conuredb::http=debug".
# Changed while a node runs by PUT /log-level.
#log_level: info

# text, or json: one object a line.
#log_format: text

# Which requests are logged with whoever asked, whatever log_level is: none, changes or all.
#audit: changes

# Requests that take longer are logged at warn, up to 1h; 0s: none.
#log_slow_request: 1s

# ── What one node takes on at a time ────────────────────────────────────────────────────────────────────────────────

limits:
  # The longest value, 1KiB to 64MiB. More is answered with 413.
  #max_value_bytes: 8MiB

  # Writes under way. More are answered with 429.
  #max_inflight_writes: 1024

  # Reads under way. More are answered with 429.
  #max_inflight_reads: 4096

  # Open HTTP connections, if the limit of open files allows so many. Further clients wait.
  #max_connections: 10000

  # The longest request line and headers, 16KiB to 128KiB. More is answered with 431.
  #max_header_bytes: 32KiB

  # Most items in one page of a scan, whatever its limit says.
  #max_scan_results: 10000

  # Most revisions kept for the next pages of scans. The one idle longest makes room.
  #max_pinned_scans: 64

  # Most comparisons of a transaction, and most operations of each of its branches, 1 to 1024. More are answered with 400.
  #max_txn_ops: 128

  # The longest body of a transaction, 1KiB to 64MiB. More is answered with 413.
  #max_txn_bytes: 4MiB

  # Watches under way. More are answered with 429.
  #max_watchers: 4096

# ── How long things may take ────────────────────────────────────────────────────────────────────────────────────────

timeouts:
  # How long a write waits for its outcome before 504.
  #write: 5s

  # How long a client may take to send a request's head, again for its body (else 408), and a page of a scan.
  #request: 30s

  # How long a closing node waits for the requests it has.
  #shutdown: 10s

# ── Raft and storage ────────────────────────────────────────────────────────────────────────────────────────────────

raft:
  # How often a leader says that it is there. At most half of the next.
  #heartbeat_interval: 100ms

  # A leader whose machine is silent is replaced after the least of these two; one that hangs after the most and a time
  # drawn between the two. On a slow network, raise all three together.
  #election_timeout_min: 300ms
  #election_timeout_max: 600ms

  # Log written since the last checkpoint that starts the next one, from 1MiB. More: rarer checkpoints, longer replay.
  # The log on the disk takes up to three times this, and sixteen times while a follower catches up by a snapshot.
  # 0 stands for 64MiB, and for up to 1GiB while many writes are strewn over a large store.
  #checkpoint_log_bytes: 0

  # Entries kept behind a checkpoint, so that a follower that lags by less needs no snapshot.
  #keep_log_entries: 10000

  # How fast the leader sends its state to a follower that the log cannot help any more. 0 is as fast as it goes.
  #snapshot_bytes_per_second: 64MiB

  # By how much the clocks of two nodes may differ after election_timeout_min, such as 50ms. 0s turns consistency=lease off.
  #lease_clock_drift: 0s

storage:
  # Memory for pages that were read or written, from 1MiB. 0 stands for a quarter of the machine's, or of the container's
  # limit.
  #cache_bytes: 0

  # The length of a preallocated file of the log, to 1GiB; at least 1MiB above limits.max_value_bytes and
  # limits.max_txn_bytes. Two of them are held in reserve for a full disk.
  #log_segment_bytes: 16MiB

  # A directory for the log, such as one on a disk of its own. Not set: the log is in data_dir.
  #log_dir: /mnt/log/conuredb

  # How fast pages and log records that nobody reads are read again and verified, to 1GiB. 0 turns it off.
  #scrub_bytes_per_second: 4MiB

  # How much of the past is kept, for revision=, history and watches: changes, their bytes, and for how long (0s for any
  # time). The leader's settings hold for the cluster.
  #history_max_changes: 65536
  #history_max_bytes: 64MiB
  #history_max_age: 0s

# ── Membership ──────────────────────────────────────────────────────────────────────────────────────────────────────

membership:
  # A member that has been silent for so long is removed, while three voters are left and a quorum of them answers.
  # From 10s; 0s is never.
  #remove_dead_after: 0s

  # Keep the number of voters odd: learners are promoted in twos, one of four voters becomes a learner.
  #odd_voters: false

  # A node whose data are damaged asks to be replaced: when a quorum of the others answers, it wipes its disk and gets all
  # from them.
  #replace_damaged: true

  # A node that was removed asks to be let in again when it is started the next time.
  #rejoin: false
