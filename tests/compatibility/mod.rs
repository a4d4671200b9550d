//! Upgrades from released versions: the current programs must open their files, and their clusters must keep serving
//! during a rolling upgrade.
//!
//! ```text
//! archives.rs  finds and unpacks the files of released versions
//! stored.rs    files of released versions (tests/compatibility/released), opened by the current programs
//! tails.rs     an old cluster whose members have different uncommitted entries
//! clock.rs     the log clock of an old store at its first start
//! rolling.rs   three Raft nodes of a released version, replaced one by one under writes
//! kvs.rs       the same for the nodes of an eventually consistent (KVS) store
//! embedding.rs the example of release 0.8 that embeds a node, compiled against the current library
//! rust_api/    the check that programs for the last release still compile
//! ```
//!
//! `single_child.rs` opens and repairs a file with a fault of release 0.4.
//!
//! Rolling upgrades need the released program of 0.8, named by the variable `CONURE_DB_0_8`, and are ignored
//! by default. `.ci/run upgrade` builds it from git history and runs these tests.

mod archives;
#[cfg(not(feature = "rocksdb"))]
mod clock;
mod embedding;
mod kvs;
mod rolling;
#[cfg(not(feature = "rocksdb"))]
mod single_child;
mod stored;
mod tails;
