//! The storage engine of ConureDB, and the shared base modules that it needs (`base/`).
//!
//! This file is the root of the crate `conure-storage`. The crate depends on no async runtime, actor framework or Raft
//! library, so `cargo test -p conure-storage` does not compile the server. All its sources are in this directory,
//! because `cargo vendor` copies nothing from outside a package.
//!
//! Applications use it through `conuredb`, and its other names may change in any release.

#![warn(unreachable_pub)]
// With that feature both engines are compiled, and the state machine uses little of the B-tree.
#![cfg_attr(feature = "rocksdb", allow(dead_code, unreachable_pub))]

use conure_types::api;

#[path = "base/codec.rs"]
pub mod codec;
#[path = "base/eventual/mod.rs"]
pub mod eventual;
#[path = "base/knobs.rs"]
pub mod knobs;
#[path = "base/planted_bugs.rs"]
pub mod planted_bugs;
#[path = "mod.rs"]
pub mod storage;
#[path = "base/sync.rs"]
pub mod sync;
#[path = "base/text.rs"]
pub mod text;
#[path = "base/types/mod.rs"]
pub mod types;
