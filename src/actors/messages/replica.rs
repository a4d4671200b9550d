//! Messages to the replica actor: what a node of an eventually consistent store is asked about itself and the others.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;

use super::RequestError;
pub use crate::eventual::{Dot, Lives, Origin, Stamp};
use crate::types::Key;

/// Where requests about the replica enter the node.
#[derive(Clone)]
pub struct Replicas {
    pub exchange: Recipient<Exchange>,
    pub members: Recipient<GetReplicas>,
    pub add: Recipient<AddReplica>,
    pub leave: Recipient<Leave>,
    pub digest: Recipient<GetDigest>,
    pub wait: Recipient<AwaitVersion>,
    pub lives: Recipient<GetLives>,
    pub mode: Arc<Mode>,
}

/// Whether the node has what it needs to take writes.
#[derive(Debug, Default)]
pub struct Mode(AtomicU8);

impl Mode {
    const NORMAL: u8 = 1;

    /// A new node gets the data of the others first.
    pub fn is_syncing(&self) -> bool {
        self.0.load(Ordering::Acquire) != Mode::NORMAL
    }

    pub fn set_normal(&self) {
        self.0.store(Mode::NORMAL, Ordering::Release);
    }
}

/// A question of another node, as it came.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<Bytes, RequestError>")]
pub struct Exchange {
    pub question: Bytes,
    /// Where it came from.
    pub from: Option<IpAddr>,
}

/// Asks who the members are, this node among them.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Vec<ReplicaMember>")]
pub struct GetReplicas;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMember {
    pub name: String,
    pub address: String,
    /// Milliseconds since the Unix epoch.
    pub last_seen_ms: u64,
    pub joined_ms: u64,
    /// It has been silent for so long that lists leave it out. Deletions still wait for it.
    pub is_missing: bool,
}

/// Makes the node at an address a member, with all who are with it.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct AddReplica {
    pub address: String,
}

/// Has a node leave the others: this one, if none is named.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct Leave {
    pub name: Option<String>,
}

/// Asks for what tells whether two nodes have the same data.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<DataDigest, RequestError>")]
pub struct GetDigest;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDigest {
    pub keys: u64,
    pub digest: String,
    pub vector: String,
}

/// Asks which revisions are of this node's past; waits until its present life has begun.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<Lives, RequestError>")]
pub struct GetLives;

/// Waits until this node has a version of a key, or a later one.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct AwaitVersion {
    pub key: Key,
    pub version: Dot,
    pub timeout: Duration,
}
