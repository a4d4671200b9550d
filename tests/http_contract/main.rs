//! Tests of the HTTP contract on a real socket. Requests are written byte for byte, and the node behind the HTTP server
//! is a fake that can fail or block on demand.
//!
//! ```text
//! server            the server under test
//! fake              the fake node behind it
//! client            a client that sends exactly the bytes it is given
//! document          validates every response against `/openapi.json`
//!
//! openapi_coverage  provokes every response that `/openapi.json` documents
//! golden            compares responses with a recorded transcript
//! kv                single keys
//! scan              key ranges
//! history           reads at earlier revisions
//! txn               transactions
//! leases            leases
//! watch             watches
//! cluster           cluster status and membership changes
//! backup            backups
//! logging           request IDs and logging
//! errors            error responses
//! authorization     permissions
//! limits            the behaviour at each limit
//! ```

#![allow(clippy::disallowed_methods, reason = "these tests need real sockets")]

mod authorization;
mod backup;
mod client;
mod cluster;
mod console;
mod document;
mod errors;
mod fake;
mod golden;
mod history;
mod kv;
mod leases;
mod limits;
mod logging;
mod openapi_coverage;
mod permissions;
mod relay;
mod scan;
mod server;
mod txn;
mod watch;
