//! The integration tests. They are one program, so that they are linked once, and tests of different suites wait at the
//! same time. A module's path selects a suite: `cargo test --test integration cluster::locks`.
//!
//! ```text
//! harness         the code that the suites share
//!
//! client          the Rust client, and the script that tests all client libraries
//! cluster         real nodes under kills, load and changes of the membership
//! compatibility   the files, clusters and Rust API of earlier releases
//! docs            the manual and the packaged files, compared with the code
//! etcd            etcd's API
//! hostile         invalid and excessive input
//! http            the HTTP API
//! programs        the command lines of conure-db and conuresh
//! ```
//!
//! Three folders are not part of this program: `architecture` checks the sources, `conformance` runs etcd's own clients
//! and applications, and `deployment` installs the packages, containers and charts.
#![allow(clippy::disallowed_methods, reason = "these tests need real clocks, files and sockets")]

mod harness;

mod client;
mod cluster;
mod compatibility;
mod docs;
mod etcd;
mod hostile;
mod http;
mod programs;
