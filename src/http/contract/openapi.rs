//! Generates the OpenAPI 3.1 document that `GET /openapi.json` serves.
//!
//! Two things that the format cannot express are documented alongside it: the schema of a stream's items
//! (`x-item-schema`, which OpenAPI 3.2 calls `itemSchema`), and that a `{key}` in a path may contain slashes.
//!
//! Some client generators support one media type per response and use the first one listed. JSON is therefore listed
//! last: where a response has several types, a client that sends no `Accept` header does not receive JSON.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use serde::{Serialize, Serializer};
use serde_json::{Map, Value, json};

use super::parameters::{
    COMMON_HEADERS, Header, LOCATION, Parameter, REQUEST_ID, RETRY_AFTER, WWW_AUTHENTICATE,
};
use super::{Content, Operation, Path, Success, Verb, schemas, table};
use crate::http::error::Code;

pub(crate) const PROBLEM: &str = "application/problem+json";

/// The encoded document, built on first use.
pub(crate) static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| encode(&document()));

pub(crate) fn encode(document: &Value) -> Bytes {
    let mut text = serde_json::to_vec(&JsonLast(document)).unwrap_or_default();
    text.push(b'\n');
    text.into()
}

/// A serializer that writes the field `application/json` last in every object that has one.
struct JsonLast<'a>(&'a Value);

impl Serialize for JsonLast<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(items) => serializer.collect_seq(items.iter().map(JsonLast)),
            Value::Object(fields) => {
                let (json, others): (Vec<_>, Vec<_>) =
                    fields.iter().partition(|(name, _)| *name == table::JSON);
                let fields = others.into_iter().chain(json);
                serializer.collect_map(fields.map(|(name, value)| (name, JsonLast(value))))
            }
            other => other.serialize(serializer),
        }
    }
}

pub(crate) fn document() -> Value {
    let mut paths = Map::new();
    for resource in table::resources() {
        let mut item = Map::new();
        if let Path::Parameterized { parameter, .. } = resource.path {
            item.insert("parameters".to_owned(), json!([path_parameter(parameter)]));
        }
        for op in resource.operations {
            let object = operation(op);
            if op.verb == Verb::Get {
                item.insert("head".to_owned(), head_operation(&object));
            }
            item.insert(<&str>::from(op.verb).to_owned(), object);
        }
        paths.insert(resource.path.template(), item.into());
    }
    json!({
        "openapi": "3.1.0",
        "jsonSchemaDialect": "https://json-schema.org/draft/2020-12/schema",
        "info": {
            "title": "ConureDB",
            "version": env!("CARGO_PKG_VERSION"),
            "summary": "A distributed key-value store.",
            "description": API_DESCRIPTION,
            "license": { "name": "MIT", "identifier": "MIT" },
        },
        "servers": [{ "url": "/" }],
        "tags": [
            { "name": "keys", "description": "Keys, ranges, transactions and watches." },
            { "name": "leases", "description": "Leases: TTLs that are shared by many keys." },
            { "name": "access", "description": "Authentication, users, roles, tokens and quotas." },
            { "name": "upkeep", "description": "Maintenance: backups and compaction of the database file." },
            { "name": "cluster", "description": "Cluster membership and leadership." },
            { "name": "node", "description": "Status, health, metrics and logging of a single node." },
        ],
        "paths": paths,
        "components": { "schemas": schemas::all() },
    })
}

const API_DESCRIPTION: &str = "Any node serves any request. Keys and values are bytes. In paths and queries they are percent-encoded and \
    never normalized (in a query, `+` is a space and `%2B` is a plus sign). In JSON, bytes that are not valid \
    UTF-8 are sent as base64, in a field whose name ends in _base64. Unknown and repeated parameters are \
    rejected. An unlisted path returns 404 `not_found`, and an unlisted method returns 405 \
    `method_not_allowed` with an `Allow` header.";

fn path_parameter(parameter: &Parameter) -> Value {
    json!({
        "name": parameter.name,
        "in": "path",
        "required": true,
        "description": parameter.description,
        "schema": parameter.kind.schema(),
    })
}

fn operation(op: &Operation) -> Value {
    let mut object = Map::new();
    let mut add = |name: &str, value: Value| drop(object.insert(name.to_owned(), value));
    add("operationId", op.id.into());
    add("summary", op.summary.into());
    add("tags", json!([op.tag]));
    let mut parameters: Vec<Value> =
        distinct(op.parameters).into_iter().map(query_parameter).collect();
    parameters.extend(op.headers.iter().chain([&REQUEST_ID]).map(request_header));
    add("parameters", parameters.into());
    if let Some(body) = &op.body {
        let content: Map<String, Value> = body
            .content
            .iter()
            .map(|(media_type, schema)| {
                ((*media_type).to_owned(), json!({ "schema": schema_ref(schema) }))
            })
            .collect();
        let description = body.description;
        add(
            "requestBody",
            json!({ "description": description, "required": body.is_required, "content": content }),
        );
    }
    add("responses", responses(op).into());
    object.into()
}

/// Derives the HEAD operation from a GET by removing the response bodies.
fn head_operation(get: &Value) -> Value {
    let mut head = get.clone();
    head["operationId"] =
        format!("{}Head", head["operationId"].as_str().unwrap_or_default()).into();
    if let Some(responses) = head["responses"].as_object_mut() {
        for response in responses.values_mut().filter_map(Value::as_object_mut) {
            response.remove("content");
        }
    }
    head
}

/// Merges parameter lists, keeping the first parameter of each name.
fn distinct(lists: &[&'static [Parameter]]) -> Vec<&'static Parameter> {
    let mut all: Vec<&Parameter> = Vec::new();
    for parameter in lists.iter().copied().flatten() {
        if all.iter().all(|known| known.name != parameter.name) {
            all.push(parameter);
        }
    }
    all
}

pub(crate) fn query_parameter(parameter: &Parameter) -> Value {
    json!({
        "name": parameter.name,
        "in": "query",
        "description": parameter.description,
        "allowEmptyValue": matches!(parameter.kind, super::parameters::Kind::Bytes),
        "schema": parameter.kind.schema(),
    })
}

fn request_header(header: &Header) -> Value {
    json!({ "name": header.name, "in": "header", "description": header.description, "schema": header.format.schema() })
}

fn response_headers(headers: &[&Header]) -> Value {
    let describe = |spec: &&Header| {
        let (required, schema) = (spec.is_required, spec.format.schema());
        let header =
            json!({ "description": spec.description, "required": required, "schema": schema });
        (spec.name.to_owned(), header)
    };
    headers.iter().map(describe).collect::<Map<String, Value>>().into()
}

pub(crate) fn schema_ref(schema: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{schema}") })
}

fn responses(op: &Operation) -> Map<String, Value> {
    let successes =
        op.responses.iter().map(|response| (response.status, success_response(response)));
    let mut by_status: BTreeMap<u16, Vec<Code>> = BTreeMap::new();
    for code in op.codes() {
        by_status.entry(code.status_number()).or_default().push(code);
    }
    let problems =
        by_status.into_iter().map(|(status, codes)| (status, problem_response(status, &codes)));
    successes.chain(problems).map(|(status, value)| (status.to_string(), value)).collect()
}

fn success_response(spec: &Success) -> Value {
    let headers: Vec<&Header> = COMMON_HEADERS.iter().chain(spec.headers).collect();
    let mut response =
        json!({ "description": spec.description, "headers": response_headers(&headers) });
    if !spec.content.is_empty() {
        response["content"] =
            spec.content.iter().map(media_type_entry).collect::<Map<String, Value>>().into();
    }
    response
}

fn media_type_entry(content: &Content) -> (String, Value) {
    let mut value = json!({ "schema": schema_ref(content.schema) });
    if let Some(item) = content.item {
        value["x-item-schema"] = schema_ref(item);
    }
    (content.media_type.to_owned(), value)
}

/// Describes the error response with `status`, which has one of `codes`.
fn problem_response(status: u16, codes: &[Code]) -> Value {
    let names: Vec<&str> = codes.iter().map(|code| code.name()).collect();
    let titles: Vec<String> =
        codes.iter().map(|code| format!("`{}`: {}.", code.name(), code.title())).collect();
    let mut headers: Vec<&Header> = COMMON_HEADERS.iter().collect();
    match status {
        307 => headers.push(&LOCATION),
        401 => headers.push(&WWW_AUTHENTICATE),
        429 | 503 | 507 => headers.push(&RETRY_AFTER),
        _ => {}
    }
    headers.extend(codes.iter().flat_map(|code| code.headers()));
    let schema = json!({
        "allOf": [
            schema_ref("Problem"),
            {
                "properties": {
                    "status": { "type": "integer", "enum": [status] },
                    "code": { "enum": names },
                },
            },
        ],
    });
    json!({
        "description": titles.join(" "),
        "headers": response_headers(&headers),
        "content": { PROBLEM: { "schema": schema } },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_media_type_is_listed_last() {
        let content =
            json!({ "content": { "application/json": [1], "text/plain": { "a": null } } });
        let text = serde_json::to_string(&JsonLast(&content)).unwrap();
        assert_eq!(text, r#"{"content":{"text/plain":{"a":null},"application/json":[1]}}"#);
        assert_eq!(serde_json::from_slice::<Value>(&DOCUMENT).unwrap(), document());
    }

    /// Client generators skip any type that contains an array without an `items` schema.
    #[test]
    fn every_array_has_an_items_schema() {
        fn check(value: &Value, path: &str) {
            if value["type"] == "array" {
                assert!(value["items"].is_object(), "{path}: {value}");
            }
            match value {
                Value::Array(items) => items.iter().for_each(|item| check(item, path)),
                Value::Object(fields) => {
                    fields.iter().for_each(|(name, field)| check(field, &format!("{path}/{name}")));
                }
                _ => {}
            }
        }
        check(&document(), "");
    }
}
