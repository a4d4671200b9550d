//! ConureDB is a distributed key-value store. Raft replicates its writes, and each node stores the data in a
//! copy-on-write B-tree. This library is the server: use it to run a node inside your own process.
//!
//! To connect to a running cluster, use the crate `conure-client` instead, which compiles without the server. It is
//! also available here as [`client`].
//!
//! # Embedding a node
//!
//! 1. Build an [`Environment`](actors::node::Environment): the disk, network, clock and randomness of the node.
//!    [`os`] and [`storage::disk`] have the real implementations.
//! 2. Describe the node and its cluster in [`NodeOptions`](actors::node::NodeOptions).
//! 3. Call [`Node::start`](actors::node::Node::start) inside an `actix::System`.
//! 4. Send requests to its [`Gateway`](actors::messages::Gateway), from any thread.
//! 5. Stop it with [`Node::close`](actors::node::Node::close).
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use conuredb::actors::messages::{Consistency, Read, Write};
//! use conuredb::actors::node::{Environment, Node, NodeOptions};
//! use conuredb::types::{Condition, Key, Lifetime, Operation};
//!
//! # async fn example(options: NodeOptions, environment: Environment) -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::start(options, environment).await?;
//! let (gateway, timeout) = (node.gateway(), Duration::from_secs(5));
//!
//! let key = Key::new("greeting")?;
//! let (condition, lifetime) = (Condition::None, Lifetime::Unbounded);
//! let operation = Operation::Put { key: key.clone(), value: "hello".into(), condition, lifetime };
//! gateway.write.send(Write { operation, request_id: None, timeout, forward: true, trace: None }).await??;
//!
//! let read = Read { consistency: Consistency::Linearizable, timeout, forward: true };
//! println!("{:?}", gateway.read.send(read).await??.view.get(&key)?);
//!
//! node.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! `examples/embed.rs` is a complete program, which also waits until the node is ready. Requests to the gateway bypass
//! authentication and the limits for clients; those belong to [`frontend`].
//!
//! # Modules
//!
//! | Task | Modules |
//! |---|---|
//! | Start and stop a node | [`actors::node`] |
//! | Read, write, watch and change the membership | [`actors::messages`], [`types`] |
//! | Use this machine's disk, network and TLS | [`storage::disk`], [`os`] |
//! | Supply another disk, network, clock or randomness | [`storage::disk`], [`actors::peer::net`], [`mod@env`] |
//! | Serve the HTTP API or etcd's API | [`frontend`], [`http`], [`etcd`], [`api`] |
//! | Read settings as `conure-db` does | [`config`] |
//! | Observe a node | [`metrics`], [`logs`] |
//!
//! The other modules are hidden from this documentation. They are public for the binaries, the simulator and the
//! tests, and new programs should not use them. `docs/COMPATIBILITY.md` states what a release may change.
//!
//! # Cargo features
//!
//! * `rocksdb` replaces the B-tree with RocksDB. The two engines cannot read each other's files.
//! * `portable` replaces the system calls of Linux with those that are used on macOS, to test them.
//! * `planted-bugs` compiles in the deliberate bugs that test the simulator. Never enable it in production.
//!
//! # Layers
//!
//! A module never imports from a higher layer; `tests/architecture` enforces this.
//!
//! ```text
//! outside  os · src/bin              the operating system, and the binaries that wire everything together
//!          crates/                   simulator, soak test, benchmark, and the harness that they share with the tests
//! layer 3  http · etcd               translate requests to messages, and results and errors to responses
//!          frontend                  shared by all client protocols: authorization, limits, request ids, access log
//!          client · shell            the client side; depends on layer 0 only
//! layer 2  actors                    messages · node · storage · log · peer · raft · membership · watch · http
//! layer 1  storage                   disk · the B-tree file · kv · log · backup · identity; synchronous
//! layer 0  types · text · api · causes · codec · config · env · eventual · health_code · knobs · logs ·
//!          metrics · planted_bugs · platform · proof · protections · sync · threads
//! ```
//!
//! Some modules are compiled as separate crates and re-exported here: `client` as `conure-client`, `storage` and the
//! parts of layer 0 that it needs as `conure-storage`, and `api` and the client's part of `types` as `conure-types`.
//!
//! `docs/ARCHITECTURE.md` follows a write and a read through these layers, and `docs/DESIGN.md` explains the design.

pub use conure_client as client;
pub use conure_client::api;
use conure_client::progress;
use conure_storage::sync;
#[doc(hidden)]
pub use conure_storage::{codec, eventual, knobs, planted_bugs, text};
#[doc(inline)]
pub use conure_storage::{storage, types};

pub mod actors;
mod causes;
pub mod config;
pub mod env;
pub mod etcd;
pub mod frontend;
#[doc(hidden)]
pub mod health_code;
pub mod http;
pub mod logs;
#[doc(hidden)]
pub mod memory;
pub mod metrics;
pub mod os;
#[doc(hidden)]
pub mod platform;
#[doc(hidden)]
pub mod proof;
#[doc(hidden)]
pub mod protections;
#[doc(hidden)]
pub mod shell;
#[doc(hidden)]
pub mod threads;
