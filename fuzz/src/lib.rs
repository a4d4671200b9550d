//! Fuzz targets for the decoders of external input, each a function of bytes. They are called by `cargo fuzz` and, with
//! the same corpora on any toolchain, by `tests/hostile/decoders.rs`.
//!
//! A decoder may reject any input, but must not panic, loop indefinitely or allocate without bound. If checksums would
//! reject nearly every input, the bytes are used as patches to valid data and the checksums are recomputed, so that the
//! code after the checksum is tested.
//!
//! ```text
//! store      pages and meta pages of the B-tree file
//! log        segments and records of the Raft log
//! frame      frames between nodes, handshakes, and the requests in them
//! command    the commands of log entries, decoded and applied
//! snapshot   the chunks of a snapshot, received and installed
//! value      compressed values and their dictionary, in such a snapshot
//! object     the objects of a backup, encrypted backup files and key files
//! bolt       an etcd snapshot file, imported
//! http       an HTTP request: target, headers, body
//! config     a configuration file, environment variables and flags
//! grpc       the body of a gRPC request to the etcd API
//! gateway    the body of a JSON request to the etcd API
//! authority  HTTP/2 frames and header blocks, passed through the `:authority` filter
//! ```

pub mod authority;
pub mod bolt;
pub mod command;
pub mod config;
pub mod frame;
pub mod gateway;
pub mod grpc;
pub mod http;
pub mod log;
pub mod object;
pub mod patch;
pub mod snapshot;
pub mod store;
pub mod value;

/// A decoder and its name, which is also the name of its corpus.
pub type Decoder = (&'static str, fn(&[u8]));

pub const DECODERS: [Decoder; 13] = [
    ("store", store::decode),
    ("log", log::decode),
    ("frame", frame::decode),
    ("command", command::decode),
    ("snapshot", snapshot::decode),
    ("value", value::decode),
    ("object", object::decode),
    ("bolt", bolt::decode),
    ("http", http::decode),
    ("config", config::decode),
    ("grpc", grpc::decode),
    ("gateway", gateway::decode),
    ("authority", authority::decode),
];
