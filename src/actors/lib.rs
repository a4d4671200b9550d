//! The node of ConureDB: Raft, its peers, the membership, watches, backups, and the actors that own the disks.
//!
//! This file is the root of the crate `conure-node`. It imports the lower layers under their own names, so a path such as
//! `crate::storage::kv` means the same as in their crates. Applications use it through `conuredb`, and its other names may change in
//! any release.

#![warn(unreachable_pub)]

use conure_base::{causes, config, env, health_code, memory, metrics, protections, threads};
use conure_client::{api, progress};
use conure_storage::{codec, eventual, knobs, planted_bugs, storage, sync, text, types};

#[path = "mod.rs"]
pub mod actors;
