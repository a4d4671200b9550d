//! The storage engine of ConureDB, and the modules of layer 0 that it needs.
//!
//! This file is the root of the crate `conure-storage` (`crates/storage/Cargo.toml`). The crate depends on no async
//! runtime, actor framework or Raft library, so `cargo test -p conure-storage` does not compile the server.
//!
//! Applications use it through `conuredb`, which re-exports each module under the same name. A path such as
//! `crate::storage::kv` therefore means the same in both crates. An item that only the server needs is `pub` and
//! `#[doc(hidden)]`.

use conure_types::api;

pub mod codec;
pub mod eventual;
pub mod knobs;
pub mod planted_bugs;
pub mod storage;
pub mod text;
pub mod types;
