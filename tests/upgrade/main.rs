//! Upgrades from released versions: the current programs must open their files, and their clusters must keep serving
//! during a rolling upgrade.
//!
//! ```text
//! stored.rs    files of released versions (tests/released), opened by the current programs
//! rolling.rs   three Raft nodes of a released version, replaced one by one under writes
//! kvs.rs       the same for the nodes of an eventually consistent (KVS) store
//! ```
//!
//! `single_child.rs` opens and repairs a file with a fault of release 0.4.
//!
//! Rolling upgrades need the released programs, named by the variables `CONURE_DB_0_1` to `CONURE_DB_0_5`, and are ignored
//! by default. `.ci/run upgrade` builds the programs from git history and runs these tests.
#![allow(clippy::disallowed_methods)] // these tests need real clocks, files and sockets

#[path = "../cluster/cluster.rs"]
#[allow(dead_code, reason = "this suite uses only part of the module")]
mod cluster;
#[path = "../cluster/harness.rs"]
#[allow(dead_code, reason = "this suite uses only part of the module")]
mod harness;
#[path = "../cluster/http.rs"]
#[allow(dead_code, reason = "this suite uses only part of the module")]
mod http;
#[path = "../cluster/load.rs"]
#[allow(dead_code, reason = "this suite uses only part of the module")]
mod load;

mod kvs;
mod rolling;
#[cfg(not(feature = "rocksdb"))]
mod single_child;
mod stored;
