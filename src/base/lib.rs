//! The modules that the node, its servers and the shell share: settings, logs, metrics, memory budgets and system calls.
//!
//! This file is the root of the crate `conure-base`. Applications use it through `conuredb`, and its other names may change in
//! any release.

#![warn(unreachable_pub)]

use conure_client::api;
use conure_storage::{sync, text, types};

pub mod causes;
pub mod config;
pub mod env;
pub mod health_code;
pub mod logs;
pub mod memory;
pub mod metrics;
pub mod platform;
pub mod proof;
pub mod protections;
pub mod threads;
