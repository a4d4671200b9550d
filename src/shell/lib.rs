//! The commands of `conuresh`.
//!
//! This file is the root of the crate `conure-shell`, which needs no node. Its names may change in any release.

#![warn(unreachable_pub)]

use conure_base::{causes, config, health_code, platform};
use conure_client::{self as client, api};
use conure_storage::{sync, text, types};

#[path = "mod.rs"]
pub mod shell;
