//! Cluster tests with real processes: the shipped binaries on real disks and sockets, killed by real signals.
//!
//! The simulation checks thousands of schedules; these tests check the same guarantees once end to end, including
//! flags, files, signals, TCP and HTTP. Each test names one guarantee and polls for conditions with generous timeouts,
//! so none depends on how long a step takes. A failing test prints the logs of its nodes.
//!
//! ```text
//! promql.rs       a parser for the expressions of alerts and panels
//!
//! original.rs     the exact command sequences of the original program, whose flags and API ConureDB keeps
//! metastore.rs    metaStore compatibility
//! kvs.rs          KVS compatibility
//! kills.rs        kill -9 under load
//! corruption.rs   data corruption under load
//! real_input.rs   a large text and this repository's files, read back via REST, the shell, restarts and snapshots
//! catch_up.rs     a node that joins while more is written than the log retains
//! edge_cases.rs   unusual keys and values at their limits, through leader and follower
//! limits.rs       nodes with different limits
//! workers.rs      many worker threads, and the limits that they share
//! history.rs      history, identical on all nodes
//! raft_port.rs    invalid and unauthenticated connections to the Raft port
//! tls.rs          certificates and secret rotation
//! protections.rs  protections that outlast restarts, new members and removals
//! users.rs        authentication and authorization on every node
//! teams.rs        quotas by prefix, the authors of versions, and the other means of sharing a cluster
//! bootstrap.rs    bootstrap from a member list, and a bootstrap node that lost its disk
//! lifecycle.rs    signals, restarts, directory locks, configuration, connection floods
//! host.rs         limits of the process, process 1, and the files of other programs
//! membership.rs   removed, wiped and foreign nodes
//! leadership.rs   leadership transfer, and a node partitioned from its leader
//! txn.rs          transactions through followers, and their retries
//! expiry.rs       TTL expiry across restarts and leader changes
//! leases.rs       leases across restarts and leader changes
//! clocks.rs       wall clock jumps with TTLs and leases
//! locks.rs        locks and elections whose holders are killed
//! stream.rs       a streamed range across a restart
//! examples.rs     the examples, run against a node
//! full_disk.rs    a full disk (needs root)
//! watch.rs        watches: kills, resumption, and a thousand watchers at once
//! backup.rs       backup under load, check and restore; corrupt backups
//! outcomes.rs     commands whose success must mean that all their work was done
//! bulk.rs         export and import in the shell
//! recover.rs      recovery from a survivor after the loss of the quorum
//! retention.rs    history retention, and file compaction
//! logs.rs         request IDs in the logs, slow requests, log level changes
//! monitoring.rs   the dashboard and alerts, checked against the metrics of a real cluster
//! health.rs       the verdict on a cluster in the shell and the metrics
//! restarts.rs     access rules after a crash, and at new addresses
//! latency.rs      a printed latency measurement
//!
//! partition.sh    a partition between network namespaces
//! silence.sh      a leader whose machine is disconnected
//! rocksdb.sh      some of these tests on RocksDB
//! ```

mod promql;

mod backup;
mod bootstrap;
mod bulk;
mod catch_up;
mod clocks;
#[cfg(not(feature = "rocksdb"))]
mod continuous;
mod corruption;
mod draining;
mod edge_cases;
#[cfg(not(feature = "rocksdb"))]
mod encryption;
mod examples;
mod expiry;
mod files;
mod formats;
mod full_disk;
mod health;
mod history;
mod host;
mod kills;
mod kvs;
mod latency;
mod leadership;
mod leases;
mod lifecycle;
mod limits;
mod lock_groups;
mod locks;
mod logs;
mod membership;
mod metastore;
mod modify;
mod monitoring;
mod original;
mod outcomes;
mod protections;
mod raft_port;
mod real_input;
mod recover;
mod restarts;
mod retention;
mod secret_files;
mod stream;
mod teams;
mod tls;
#[cfg_attr(feature = "rocksdb", expect(dead_code))]
mod tools;
mod top;
mod txn;
mod users;
mod watch;
mod workers;
