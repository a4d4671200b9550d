//! The OpenAPI document of a KVS node. It is derived from the contract: routes that the KVS API overrides are replaced,
//! and routes that it refuses are removed.

use std::sync::LazyLock;

use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::{Resource, find};
use crate::http::contract::openapi;
use crate::http::contract::parameters::{KVS_DELETE, KVS_GET, KVS_PUT};

/// The encoded document, built on first use.
pub static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| openapi::encode(&document()));

const KEY_PATH: &str = "/kv/{key}";

fn document() -> Value {
    let mut document = openapi::document();
    document["info"]["title"] = "KVS, by ConureDB".into();
    document["info"]["summary"] = "An eventually consistent key-value store.".into();
    // Relative to this document, which is not at the root when the store runs alongside a Raft cluster.
    document["servers"] = json!([{ "url": "." }]);
    if let Some(tags) = document["tags"].as_array_mut() {
        tags.push(json!({ "name": "members", "description": "Membership of the store." }));
    }
    let Some(paths) = document["paths"].as_object_mut() else { return document };
    let raft_key_path = paths.get(KEY_PATH).cloned().unwrap_or_default();
    // A ready node serves `/readyz` as the contract describes.
    paths.retain(|path, _| matches!(find(path), None | Some(Resource::OpenApi | Resource::Ready)));
    paths.extend(kvs_paths());
    paths["/kv"].as_object_mut().and_then(|operations| operations.remove("post"));
    // The key parameter and the headers are those of the contract.
    paths[KEY_PATH]["parameters"] = raft_key_path["parameters"].clone();
    for (verb, queries) in [("get", KVS_GET), ("put", KVS_PUT), ("delete", KVS_DELETE)] {
        let headers = raft_key_path[verb]["parameters"].as_array().into_iter().flatten();
        let headers = headers.filter(|parameter| parameter["in"] == "header").cloned();
        paths[KEY_PATH][verb]["parameters"] =
            queries.iter().map(openapi::query_parameter).chain(headers).collect();
    }
    document
}

/// Returns the operations that the KVS API handles itself, by path.
fn kvs_paths() -> Map<String, Value> {
    let text = json!({ "type": "string" });
    let number = json!({ "type": "integer" });
    let member = json!({
        "type": "object",
        "required": ["id", "address"],
        "properties": { "id": text, "address": text, "last_seen": number, "joined_timestamp": number },
    });
    let members = json!({ "type": "array", "items": member });
    let leave_request = json!({ "type": "object", "properties": { "id": text } });
    let version = object(json!({ "uuid": text, "timestamp": number }));
    let digest = object(json!({ "keys": number, "digest": text, "vector": text }));
    let health =
        object(json!({ "status": text, "mode": text, "member_count": number, "node_id": text }));
    let mut paths = json!({
        (KEY_PATH): {
            "get": key_operation("readValue", "Returns the stored value. `after` waits for a version.", None, Some(json!({}))),
            "put": key_operation("writeValue", "Stores a JSON document.", Some(json!({})), Some(version)),
            "delete": key_operation("deleteValue", "Deletes a key, even if it has not been replicated to this node yet.", None, None),
        },
        "/members/": { "get": member_operation("listMembers", "Lists the members of the store.", None, Some(members.clone())) },
        "/members/digest": { "get": member_operation("getDigest", "Returns a digest that is equal on nodes with equal data.", None, Some(digest)) },
        "/members/join": {
            "post": member_operation("addMember", "Adds the node with this id, and merges the two stores.", Some(member), Some(members.clone())),
        },
        "/members/gossip": {
            "post": member_operation("tellMembers", "Adds those of the listed nodes that belong to this store.", Some(members.clone()), Some(members)),
        },
        "/members/leave": { "post": member_operation("removeMember", "Removes a node from the store.", Some(leave_request), None) },
        "/health": { "get": member_operation("getHealth", "Returns the health of this node.", None, Some(health)) },
    });
    // The body is optional: without one, the node that receives the request leaves.
    paths["/members/leave"]["post"]["requestBody"]["required"] = false.into();
    paths.as_object().cloned().unwrap_or_default()
}

fn object(properties: Value) -> Value {
    let names: Vec<&String> = properties.as_object().into_iter().flat_map(Map::keys).collect();
    json!({ "type": "object", "required": names, "properties": properties })
}

fn key_operation(id: &str, summary: &str, body: Option<Value>, response: Option<Value>) -> Value {
    operation("keys", id, summary, body, response)
}

fn member_operation(
    id: &str,
    summary: &str,
    body: Option<Value>,
    response: Option<Value>,
) -> Value {
    operation("members", id, summary, body, response)
}

/// Builds an operation from the schemas of its request and response bodies.
fn operation(
    tag: &str,
    id: &str,
    summary: &str,
    body: Option<Value>,
    response: Option<Value>,
) -> Value {
    let content = |schema: Value| json!({ "application/json": { "schema": schema } });
    let (status, success) = match response {
        Some(schema) => ("200", json!({ "description": "Success.", "content": content(schema) })),
        None => ("204", json!({ "description": "Success." })),
    };
    let error_response = json!({
        "description": "An error, as a problem document.",
        "content": { (openapi::PROBLEM): { "schema": openapi::schema_ref("Problem") } },
    });
    let mut object = json!({
        "operationId": id,
        "summary": summary,
        "tags": [tag],
        "responses": { (status): success, "default": error_response },
    });
    if let Some(schema) = body {
        object["requestBody"] = json!({ "required": true, "content": content(schema) });
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_lists_only_supported_routes() {
        let document = document();
        let paths = document["paths"].as_object().unwrap();
        for path in paths.keys() {
            assert!(!matches!(find(path), Some(Resource::Unsupported(_))), "{path}");
        }
        for path in ["/kv", KEY_PATH, "/watch", "/backup", "/members/", "/health", "/status"] {
            assert!(paths.contains_key(path), "{path}");
        }
        let names = paths[KEY_PATH]["get"]["parameters"].to_string();
        assert!(names.contains("\"after\""), "{names}");
        let text = document.to_string();
        for reference in text.split("\"#/components/schemas/").skip(1) {
            let name = reference.split('"').next().unwrap();
            assert!(document["components"]["schemas"][name].is_object(), "{name}");
        }
    }
}
