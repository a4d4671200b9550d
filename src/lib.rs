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
//! `docs/COMPATIBILITY.md` states what a release may change.
//!
//! # Cargo features
//!
//! * `rocksdb` replaces the B-tree with RocksDB. The two engines cannot read each other's files.
//! * `portable` replaces the system calls of Linux with those that are used on macOS, to test them.
//! * `planted-bugs` compiles in the deliberate bugs that test the simulator. Never enable it in production.
//!
//! # Layers
//!
//! A module never imports from a higher layer. The compiler enforces that between crates, and `tests/architecture` within them.
//!
//! ```text
//! conuredb        src/bin · os            the binaries that wire everything together, and the operating system
//!                 http · etcd             translate requests to messages, and results and errors to responses
//!                 frontend                shared by all client protocols: authorization, limits, request ids, access log
//! conure-shell    shell                   the commands of conuresh; needs no node
//! conure-node     actors                  messages · node · storage · log · peer · raft · membership · watch · http
//! conure-base     config · env · logs · memory · metrics · platform
//! conure-storage  storage                 disk · the B-tree file · kv · log · backup · identity · migrate; synchronous
//!                 types · codec · text    and the other modules that it shares with all layers above
//! conure-client   client                  the client library; conure-types has what it shares with the server
//! ```
//!
//! `docs/ARCHITECTURE.md` follows a write and a read through these layers, and `docs/DESIGN.md` explains the design.

#![warn(unreachable_pub)]

pub use conure_base::{env, logs, metrics};
use conure_base::{health_code, memory, platform, proof, protections, threads};
pub use conure_client as client;
pub use conure_client::api;
use conure_client::progress;
pub use conure_storage::types;
use conure_storage::{codec, eventual, knobs, planted_bugs, sync, text};

pub mod actors {
    //! A node, and the messages that it answers.

    pub mod node {
        //! Starting and stopping a node.

        pub use conure_base::memory::{Demand, MemoryPlan};
        pub use conure_node::actors::node::{
            Environment, LogOptions, Node, NodeError, NodeOptions, RaftTiming, Replication, Rules,
            Secret, Seeds, StartOptions, StoreOptions, Threads, USUAL_CHECKPOINT_ENTRIES,
        };
        pub use conure_node::actors::replica::{ReplicaOptions, transport::ReplicaTransport};
    }

    pub mod messages {
        //! The requests that a node's [`Gateway`] takes, and their responses.

        pub use conure_node::actors::messages::{
            Applied, Backup, Batch, ChangeId, ChangeKind, Chunks, Compact, Compacting, Consistency,
            EtcdFile, Event, Feed, Gateway, GetMembers, GetStatus, History, Join, KeyValue,
            LeaseKeys, Leases, Member, Members, NodeState, NotKept, PeerProgress, Read, ReadView,
            Remove, RequestError, Role, Scan, Security, Service, Status, TakeBackup, TakeEtcdFile,
            Trace, Transfer, Version, View, Watch, WatchStream, Watching, Write,
        };
    }

    pub mod peer {
        //! The connections between nodes.

        pub use conure_node::actors::peer::net;
    }
}

pub mod config {
    //! The settings of `conure-db`.

    pub use conure_base::config::{
        AddrError, Audit, BackupLocation, BackupSettings, Cli, Config, ConfigError, ConfigErrors,
        FollowerMode, HostName, HostPort, HttpAddr, Limits, LogFormat, MembershipSettings,
        RaftSettings, Secret, StorageSettings, Timeouts, WebOrigin,
    };
}

pub mod storage {
    //! The disk of a node, and the errors of its store.

    pub use conure_storage::storage::{disk, error};
}

pub mod etcd;
pub mod frontend;
pub mod http;
pub mod os;
