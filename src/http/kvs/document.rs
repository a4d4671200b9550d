//! The OpenAPI document of a KVS node. It is derived from the contract: routes that the KVS API overrides are replaced,
//! and what `support` refuses is removed.

use std::sync::OnceLock;

use bytes::Bytes;
use serde_json::{Map, Value, json};

use super::support::{self, Store, Support};
use crate::api::cluster::REPLICA_ROLE;
use crate::http::contract::openapi;
use crate::http::contract::parameters::{KVS_DELETE, KVS_GET, KVS_LEAVE, KVS_PUT, NODE};

const KEY_PATH: &str = "/kv/{key}";

/// Returns the encoded document, which is built on first use.
pub(crate) fn encoded(store: Store) -> Bytes {
    static DOCUMENTS: [OnceLock<Bytes>; 2] = [const { OnceLock::new() }; 2];
    DOCUMENTS[store as usize].get_or_init(|| openapi::encode(&document(store))).clone()
}

fn document(store: Store) -> Value {
    let mut document = openapi::document();
    document["info"]["title"] = "KVS, by ConureDB".into();
    document["info"]["summary"] = "An eventually consistent key-value store.".into();
    // Relative to this document, which is not at the root when the store runs alongside a Raft cluster.
    document["servers"] = json!([{ "url": "." }]);
    if let Some(tags) = document["tags"].as_array_mut() {
        tags.push(json!({ "name": "members", "description": "Membership of the store." }));
    }
    let schemas = &mut document["components"]["schemas"];
    schemas["WhoAmI"]["properties"]["mode"] = json!({ "type": "string" });
    for name in ["Status", "Ready"] {
        schemas[name]["properties"]["role"]["enum"] = json!([REPLICA_ROLE]);
    }
    let Some(paths) = document["paths"].as_object_mut() else { return document };
    let raft_key_path = paths.get(KEY_PATH).cloned().unwrap_or_default();
    paths.retain(|_, item| item.as_object_mut().is_some_and(|item| keep_supported(item, store)));
    paths.extend(kvs_paths());
    for (path, verb, parameters) in
        [("/members/leave", "post", KVS_LEAVE), ("/health", "get", NODE)]
    {
        paths[path][verb]["parameters"] = parameters.iter().map(openapi::query_parameter).collect();
    }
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

/// Removes the refused operations, parameters and headers of a path. Returns whether an operation remains.
fn keep_supported(item: &mut Map<String, Value>, store: Store) -> bool {
    let is_refused = |decision| matches!(decision, Some(Support::Refused(..)));
    let id_of_get = item.get("get").map(|get| get["operationId"].clone()).unwrap_or_default();
    item.retain(|verb, operation| {
        let id = if verb == "head" { &id_of_get } else { &operation["operationId"] };
        let Some(id) = id.as_str().map(String::from) else { return true };
        if let Some(Value::Array(parameters)) = operation.get_mut("parameters") {
            parameters.retain(|it| {
                !is_refused(support::of_parameter(it["name"].as_str().unwrap_or_default(), &id))
            });
        }
        for response in operation["responses"].as_object_mut().into_iter().flat_map(Map::values_mut)
        {
            if let Some(Value::Object(headers)) = response.get_mut("headers") {
                headers
                    .retain(|name, _| support::keeps_header(&name.to_lowercase()) != Some(false));
            }
        }
        !is_refused(support::of_operation(&id, store))
    });
    item.keys().any(|key| key != "parameters")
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
        "/members/standalone": {
            "post": member_operation("declareStandalone", "Declares this node a store of its own.", Some(object(json!({ "id": text }))), None),
        },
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
        assert!(document(Store::AlongsideCluster)["paths"]["/login"].is_null());
        let document = document(Store::Standalone);
        let paths = document["paths"].as_object().unwrap();
        for refused in
            ["\"/txn", "\"/leases", "\"/raft", "\"max_stale", "\"copy_to", "X-Conure-Stale-Ms"]
        {
            assert!(!document["paths"].to_string().contains(refused), "{refused}");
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
