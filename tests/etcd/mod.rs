//! Black-box tests of the etcd API. They run real nodes, and use the real `etcdctl` and a gRPC client that shares only
//! the protobuf messages with the server.
//!
//! Tests whose names end in `as_etcd` apply to any server of this API. With `CONURE_TEST_ETCD=HOST:PORT` they run
//! against that etcd instead of a node, which verifies that they describe etcd's behaviour:
//!
//! ```console
//! $ etcd --data-dir /tmp/etcd &
//! $ CONURE_TEST_ETCD=127.0.0.1:2379 cargo test --test integration -- --include-ignored --test-threads=1 as_etcd
//! ```
//!
//! ```text
//! server        the server under test: a node or an external etcd
//! client        a gRPC client
//! frames        an HTTP/2 client that works frame by frame, and the tests that need it
//! test_users    creates users and roles for other tests
//!
//! compare       sends the same random requests to a node and a real etcd
//! keys          puts, reads and deletes of single keys
//! ranges        range options
//! range_stream  streamed ranges
//! pages         paginated lists
//! txn           transactions
//! watch         watches
//! lease         leases
//! concurrency   locks and elections
//! keep_alive    leases and locks under faults
//! compact       history compaction and hashes
//! compression   members that store values differently
//! errors        error codes and texts
//! limits        limits on sizes and memory
//! memory        nodes with a memory limit, through both APIs
//! listings      results that are sent piece by piece
//! cold_data     data that is not in memory, through both APIs
//! json          the JSON gateway
//! etcdctl       the real `etcdctl`, from Debian's package etcd-client
//! users         password logins and permissions
//! accounts      user and role management
//! logins        logins and tokens: bursts, expiry, revocation
//! restart       authentication at a node that has not replayed its log yet
//! tls           calls over TLS
//! certificates  client certificates on all ports
//! probes        health probes
//! metrics       the metrics that have etcd's names
//! quota         the size quota
//! snapshot      export of the store as an etcd database file
//! migration     import of an etcd database file
//! mode          etcd's flags, variables and ports
//! members       membership, leadership and alarms
//! new_nodes     nodes that have just joined a cluster
//! outcomes      whether a member reports the outcome of a write correctly
//! node          features beyond etcd: the HTTP API, users, members, the listener
//! ```

mod accounts;
mod capacity;
mod certificates;
mod client;
mod cold_data;
mod compact;
mod compare;
mod compression;
mod concurrency;
mod errors;
mod etcdctl;
mod frames;
mod json;
mod keep_alive;
mod keys;
mod lease;
mod limits;
mod listings;
mod logins;
mod members;
mod memory;
mod metrics;
mod migration;
mod mode;
mod new_nodes;
mod node;
mod outcomes;
mod pages;
mod probes;
mod quota;
mod range_stream;
mod ranges;
mod restart;
mod server;
mod snapshot;
mod test_users;
mod tls;
mod top;
mod txn;
mod users;
mod watch;
