//! JSON output. The field names are those of the HTTP API and are stable, because scripts rely on them (docs/SHELL.md
//! lists them).
//!
//! As in the API, bytes that are not UTF-8 are base64-encoded under `key_base64` and `value_base64`.

use serde_json::{Value, json};

use super::exit::Failure;
use super::spec::Spec;
use crate::api::cluster::CompressionStatus;
use crate::api::item::Entry;
use crate::client::{Event, ExtendedTxnDone, Item, LogLevel, Members};

pub(crate) fn event(event: &Event) -> Value {
    let mut object = json!(event.item);
    object["kind"] = json!(event.kind.name());
    if let Some(previous) = &event.previous {
        object["previous"] = json!(previous);
    }
    object
}

/// Formats a changed key with its old and new record, each null if the key did not exist.
pub(crate) fn change(key: &[u8], before: Option<&Item>, after: Option<&Item>) -> Value {
    let mut object = json!(Entry::of_key(key));
    (object["before"], object["after"]) = (json!(before), json!(after));
    object
}

pub(crate) fn log_level(level: &LogLevel) -> Value {
    json!({ "node_id": level.node, "filter": level.filter })
}

/// Adds the names of the members whose disk is full to a document, if there are any.
pub(super) fn with_full_members(mut document: Value, full_members: &[String]) -> Value {
    if !full_members.is_empty() {
        document["full_members"] = json!(full_members);
    }
    document
}

/// Adds the field `compression`, if the node reports it.
pub(super) fn with_compression(
    mut document: Value,
    compression: Option<&CompressionStatus>,
) -> Value {
    if let Some(compression) = compression {
        document["compression"] = json!(compression);
    }
    document
}

pub(crate) fn members(members: &Members, probe_errors: &[Option<String>]) -> Value {
    let servers: Vec<Value> = members
        .servers
        .iter()
        .zip(probe_errors)
        .map(|(member, probe_error)| {
            // Reachability is unknown for a member without an HTTP address.
            let reachable = (!member.http_address.is_empty()).then_some(probe_error.is_none());
            json!({
                "reachable": reachable,
                "id": member.id,
                "address": member.address,
                "http_address": member.http_address,
                "suffrage": member.suffrage,
                "is_leader": members.is_led_by(member),
            })
        })
        .collect();
    json!({ "leader": members.leader, "servers": servers })
}

pub(crate) fn txn(response: &ExtendedTxnDone) -> Value {
    let mut document = json!(response);
    for op_result in document["results"].as_array_mut().into_iter().flatten() {
        // The server omits unused fields; add defaults so that scripts always find every field.
        let mut with_defaults = match op_result["op"].as_str() {
            Some("get") => json!({ "item": null, "too_large": false, "forgotten": false }),
            Some("range") => json!({ "items": [], "more": false, "forgotten": false }),
            _ => continue,
        };
        for (name, value) in op_result.as_object_mut().into_iter().flatten() {
            with_defaults[name] = value.take();
        }
        *op_result = with_defaults;
    }
    document
}

pub(crate) fn command(spec: &Spec) -> Value {
    let options: Vec<Value> = spec
        .options
        .iter()
        .map(|option| json!({ "name": option.name, "value": option.value, "about": option.about }))
        .collect();
    json!({
        "name": spec.name, "aliases": spec.aliases, "usage": spec.usage, "about": spec.about,
        "options": options, "examples": spec.examples,
    })
}

pub(crate) fn failure(failure: &Failure, line: Option<u64>) -> Value {
    let mut object = json!({ "error": failure.to_string(), "exit_code": failure.code() });
    if let Some(code) = failure.server_code() {
        object["code"] = json!(code);
    }
    if let Some(hint) = failure.next_step() {
        object["hint"] = json!(hint);
    }
    if let Some(line) = line {
        object["line"] = json!(line);
    }
    object
}
