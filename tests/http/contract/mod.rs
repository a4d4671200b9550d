//! Tests of the HTTP contract on a real socket. Requests are written byte for byte, and the node behind the HTTP server
//! is a fake that can fail or block on demand.
//!
//! ```text
//! server            the server under test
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
//! memory            the memory of large bodies and streams
//! ```

mod authorization;
mod backup;
mod cluster;
mod console;
mod errors;
mod golden;
mod history;
mod kv;
mod leases;
mod limits;
mod logging;
mod memory;
mod openapi_coverage;
mod permissions;
mod relay;
mod scan;
mod server;
mod txn;
mod watch;
