//! JSON documents of the HTTP API. Each is defined once and shared by the server, the client and the shell.
//!
//! ```text
//! cluster.rs   status, members, Raft statistics, membership changes
//! health.rs    the verdict on a cluster, and its problems
//! top.rs       the users, clients, prefixes or keys that cause the most load
//! item.rs      keys, values, pages and histories
//! txn.rs       transaction results
//! lease.rs     leases and their keys
//! usage.rs     the number and size of keys; quotas
//! write.rs     write results
//! access.rs    users, roles and tokens
//! problem.rs   error responses
//! ```
//!
//! * Decoding is lenient, so that clients and nodes of different releases interoperate: in most documents a missing
//!   field gets its default value and an unknown field is ignored.
//! * These documents are part of both the HTTP API and the Rust API. `tests/http/contract/golden.rs` has a JSON example
//!   of each, so that no field is renamed by accident.

pub mod access;
pub mod cluster;
pub mod health;
pub mod item;
pub mod lease;
pub mod problem;
pub mod top;
pub mod txn;
pub mod usage;
pub mod write;
