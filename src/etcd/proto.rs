//! The protobuf messages of the supported part of etcd's API.
//!
//! They are defined with `prost`'s derives alone, so there is no code generator and no generated file to keep in sync.
//! Field names and tags are the interface. Unused fields are omitted, and skipped if a client sends them. `messages!`
//! also derives the JSON mapping.
//!
//! Each alternative of a `oneof` is an optional field here, which is equivalent on the wire.

mod auth;
mod cluster;
mod concurrency;
mod kv;
mod lease;
mod watch;

use prost::Message;

use super::encoding::json::messages;

pub use self::auth::*;
pub use self::cluster::*;
pub use self::concurrency::*;
pub use self::kv::*;
pub use self::lease::*;
pub use self::watch::*;

messages! {
    #[derive(Clone, PartialEq, Message)]
    pub struct ResponseHeader {
        #[prost(uint64, tag = "1")]
        pub cluster_id: u64,
        #[prost(uint64, tag = "2")]
        pub member_id: u64,
        #[prost(int64, tag = "3")]
        pub revision: i64,
        #[prost(uint64, tag = "4")]
        pub raft_term: u64,
    }
}
