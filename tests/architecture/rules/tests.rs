//! Tests of the checks, with sources that break each rule.

use super::*;

fn source(path: &str, text: &str) -> Source {
    Source { path: path.to_owned(), text: text.to_owned() }
}

fn imports_upward(path: &str, text: &str) -> bool {
    !upward_imports(&source(path, text)).is_empty()
}

fn is_misplaced(path: &str, text: &str) -> bool {
    !misplaced_crates(&source(path, text)).is_empty()
}

#[test]
fn layer_may_import_lower_layers() {
    for (path, text) in [
        ("src/types.rs", "use crate::codec::Codec; use std::io;"),
        ("src/config/layers.rs", "use super::error::ConfigError; use crate::config::Cli;"),
        ("src/storage/kv.rs", "use crate::storage::btree; use crate::types::Key;"),
        ("src/actors/raft/mod.rs", "use crate::storage::log::Log; use super::messages;"),
        ("src/http/kv.rs", "use crate::actors::messages::{Gateway, Read}; use super::reply;"),
        ("src/etcd/kv.rs", "use crate::frontend::Frontend; use super::call::Call;"),
        ("src/types.rs", "pub use conure_types::types::*;"),
        ("crates/client/src/lib.rs", "mod call; use crate::types::Key; use call::Call;"),
        ("crates/client/src/kv.rs", "use super::{Client, call::Call}; use crate::api::item;"),
        ("src/shell/run.rs", "use crate::client::Client; use super::exit;"),
        ("src/os/net.rs", "use crate::actors::peer::net::Network;"),
        ("src/bin/conure-db.rs", "use conuredb::{os, http, actors::node::Node};"),
        ("crates/sim/src/world.rs", "use conuredb::os::OsClock;"),
        ("src/lib.rs", "pub mod actors; pub use actors::node::Node;"),
    ] {
        assert!(!imports_upward(path, text), "{path}: {text}");
    }
}

#[test]
fn layer_may_not_import_higher_layers() {
    for (path, text) in [
        ("src/types.rs", "use crate::storage::kv::Store;"),
        ("src/codec.rs", "fn f() { crate::actors::node::stop() }"),
        ("src/config/layers.rs", "use super::super::client::Client;"),
        ("src/storage/kv.rs", "use crate::{types::Key, actors::messages::Read};"),
        ("src/storage/log/tests.rs", "mod deep { use super::super::super::super::actors; }"),
        ("src/actors/node.rs", "use crate::http::State;"),
        ("src/actors/raft/mod.rs", "use crate::client as peer;"),
        ("src/actors/mod.rs", "use crate::os::OsClock;"),
        ("src/http/kv.rs", "use crate::storage::kv::Snapshot;"),
        ("src/etcd/kv.rs", "use crate::http::State;"),
        ("src/frontend/access_control.rs", "use crate::http::State;"),
        ("src/http/kv.rs", "use crate::actors::node::Node;"),
        ("src/http/kv.rs", "use crate::actors::messages::internal::Close;"),
        ("src/http/kv.rs", "use crate::actors::messages; fn f(x: messages::internal::Close) {}"),
        ("src/http/kv.rs", "use crate::actors::messages::*;"),
        ("src/http/kv.rs", "use crate::*;"),
        ("src/http/kv.rs", "use conure_client::Client;"),
        ("crates/types/src/api/item.rs", "use crate::call::Call;"),
        ("crates/types/src/types/key.rs", "use super::super::Client;"),
        ("src/http/kv.rs", "use conure_storage::storage::kv::Kv;"),
        ("src/shell.rs", "use crate::actors::messages::Read;"),
        ("src/os/seeds.rs", "use crate::http::State;"),
        ("src/shell.rs", "#[test] fn t() { let x: crate::os::OsClock; }"),
    ] {
        assert!(imports_upward(path, text), "{path}: {text}");
    }
}

#[test]
fn new_module_needs_a_layer() {
    assert!(imports_upward("src/helpers.rs", ""));
}

#[test]
fn confined_crates_are_detected() {
    assert!(!is_misplaced("src/actors/raft/types.rs", "use openraft::Raft;"));
    assert!(!is_misplaced("src/actors/log.rs", "// openraft asks for this\nuse tokio::sync;"));
    assert!(!is_misplaced("src/actors/http.rs", "use actix_web::dev::ServerHandle;"));
    assert!(!is_misplaced("src/storage/kv.rs", "let tokios = actixes(\"tokio\");"));
    assert!(is_misplaced("src/actors/log.rs", "use openraft_rt::AsyncRuntime;"));
    assert!(is_misplaced("src/actors/log.rs", "fn f(x: openraft::Vote) {}"));
    assert!(is_misplaced("src/actors/raft_like.rs", "use openraft as raft;"));
    assert!(is_misplaced("src/actors/node.rs", "use actix_web::web;"));
    assert!(is_misplaced("src/storage/disk/file.rs", "use tokio::fs;"));
    assert!(is_misplaced("src/storage/kv.rs", "#[derive(actix::Message)] struct A;"));
    assert!(is_misplaced("src/storage/log.rs", "use bincode::encode_to_vec;"));
}

#[test]
fn only_oversized_files_need_an_exception() {
    let long = [source("src/a.rs", &"\n".repeat(MAX_LINES + 1))];
    let short = [source("src/a.rs", &"\n".repeat(MAX_LINES))];
    let exceptions = [("src/a.rs", "a table")];
    assert_eq!(oversized_files(&long, &[]).len(), 1);
    assert_eq!(oversized_files(&long, &exceptions).len(), 0);
    assert_eq!(oversized_files(&short, &[]).len(), 0);
    assert_eq!(oversized_files(&short, &exceptions).len(), 1);
    assert_eq!(oversized_files(&[], &exceptions).len(), 1);
}

#[test]
fn unsafe_code_needs_a_reason() {
    let found = |text| unsafe_code(&[source("src/a.rs", text)], &[]).len();
    assert_eq!(found("fn f() { unsafe { g() } }"), 1);
    assert_eq!(found("// unsafe\n#![forbid(unsafe_code)]"), 0);
}

#[test]
fn unfinished_work_is_found() {
    let found = |text: &str| unfinished_work(&source("src/a.rs", text)).len();
    assert_eq!(found("fn f() {} // TODO: more"), 1);
    assert_eq!(found("/// FIXME\nfn f() { todo!(\"later\") }"), 2);
    assert_eq!(found("fn f() { dbg!(1); std::unimplemented!() }"), 2);
    assert_eq!(found("fn todo() { let todo = !0; } // \"dbg!\" in TODOS"), 0);
}

#[test]
fn wildcard_arm_is_found_only_in_a_match_on_operations() {
    let count = |first: &str, last: &str| {
        let text =
            format!("match it {{\n    {first} => {{\n        1\n    }}\n    {last} => 2,\n}}");
        wildcard_operation_arms(&source("src/a.rs", &text)).len()
    };
    assert_eq!([count("Operation::Tick", "_"), count("Operation::Tick", "other")], [1, 1]);
    assert_eq!(
        [count("Outcome::None", "_"), count("Operation::Tick", "Operation::Expire")],
        [0, 0]
    );
}
