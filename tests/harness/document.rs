//! Validation of responses against `/openapi.json`: status, headers, media type and body schema. Every response in
//! these tests is validated, so the server cannot return anything undocumented. The module `openapi_coverage` checks
//! the converse: that everything documented is implemented.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex};

use jsonschema::Validator;
use serde_json::{Value, json};

use crate::harness::raw_http::Reply;

/// Headers that belong to HTTP itself rather than to the API contract.
const PROTOCOL_HEADERS: [&str; 6] =
    ["allow", "connection", "content-length", "content-type", "date", "transfer-encoding"];

pub static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_slice(&conuredb::http::openapi()).expect("JSON"));

static VALIDATORS: LazyLock<Mutex<HashMap<String, Arc<Validator>>>> = LazyLock::new(Mutex::default);

/// Looks up a request in the document. Returns the path item and the operation, each if it exists.
pub fn operation(method: &str, path: &str) -> (Option<&'static Value>, Option<&'static Value>) {
    let paths = DOCUMENT["paths"].as_object().unwrap();
    // Choose the most specific matching path template.
    let match_template = || {
        let candidates = paths.iter().filter(|(template, _)| {
            let Some((before, rest)) = template.split_once('{') else { return false };
            let after = rest.split_once('}').map_or("", |(_, after)| after);
            path.strip_prefix(before).is_some_and(|rest| rest.ends_with(after))
        });
        candidates.max_by_key(|(template, _)| template.len())
    };
    let resource = paths.get_key_value(path).or_else(match_template).map(|(_, resource)| resource);
    (resource, resource.and_then(|resource| resource.get(method.to_lowercase())))
}

/// Validates a response, except for the body of a stream.
#[track_caller]
pub fn check(method: &str, target: &str, reply: &Reply) {
    if reply.header("x-conure-served-by").is_none() {
        let is_parser_error = matches!(reply.status, 400 | 408 | 431) && reply.body.is_empty();
        assert!(is_parser_error, "only HTTP parser errors may omit x-conure-served-by: {reply:?}");
        return;
    }
    // The target may be an absolute URL.
    let target = match target.strip_prefix("http://") {
        Some(rest) => rest.find('/').map_or("/", |offset| &rest[offset..]),
        None => target,
    };
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    let (resource, operation) = operation(method, path);
    let Some(operation) = operation else {
        let expected = match resource {
            None => (404, "not_found"),
            Some(resource) => {
                assert_eq!(reply.header("allow").map(methods), Some(documented_methods(resource)));
                (405, "method_not_allowed")
            }
        };
        // The header size is checked before routing.
        if reply.status != 431 {
            assert_eq!(reply.status, expected.0, "{method} {target} is not documented: {reply:?}");
        }
        if method != "HEAD" {
            let problem = reply.json();
            assert!(reply.status == 431 || problem["code"] == expected.1, "{problem}");
            assert_conforms(&json!({ "$ref": "#/components/schemas/Problem" }), &problem, target);
        }
        return;
    };
    let response = operation["responses"].get(reply.status.to_string());
    let response = response.unwrap_or_else(|| {
        let (status, body) = (reply.status, String::from_utf8_lossy(&reply.body));
        panic!("{method} {target}: {status} is not documented: {body}")
    });
    check_headers(method, target, response, reply);
    check_body(method, target, response, reply);
}

/// Returns the sorted methods of an `Allow` header.
fn methods(allow: &str) -> Vec<String> {
    let mut methods: Vec<String> = allow.split(", ").map(str::to_owned).collect();
    methods.sort();
    methods
}

fn documented_methods(resource: &Value) -> Vec<String> {
    let names = resource.as_object().unwrap().keys();
    let mut methods: Vec<String> =
        names.filter(|name| *name != "parameters").map(|name| name.to_uppercase()).collect();
    methods.sort();
    methods
}

#[track_caller]
fn check_headers(method: &str, target: &str, response: &Value, reply: &Reply) {
    let headers = response["headers"].as_object().unwrap();
    for (name, header) in headers {
        let Some(text) = reply.header(&name.to_ascii_lowercase()) else {
            assert!(header["required"] != true, "{method} {target}: {name} is missing: {reply:?}");
            continue;
        };
        let value = match header["schema"]["type"] == "integer" {
            true => text.parse::<u64>().map_or(json!(text), |number| json!(number)),
            false => json!(text),
        };
        assert_conforms(&header["schema"], &value, &format!("{method} {target}: {name}"));
    }
    for (name, value) in &reply.headers {
        let is_known = PROTOCOL_HEADERS.contains(&name.as_str())
            || headers.keys().any(|known| known.eq_ignore_ascii_case(name));
        assert!(is_known, "{method} {target}: {name}: {value} is not documented: {reply:?}");
    }
}

#[track_caller]
fn check_body(method: &str, target: &str, response: &Value, reply: &Reply) {
    if method == "HEAD" {
        return;
    }
    let Some(content) = response.get("content") else {
        assert!(reply.body.is_empty(), "{method} {target}: no body is documented: {reply:?}");
        return;
    };
    let media_type = reply.header("content-type").unwrap();
    let media = content.get(media_type).unwrap_or_else(|| {
        panic!("{method} {target}: {} {media_type} is not documented", reply.status)
    });
    if media.get("x-item-schema").is_some() || media_type == "application/octet-stream" {
        return;
    }
    let body = match media_type.contains("json") {
        true => reply.json(),
        false => json!(reply.text()),
    };
    assert_conforms(&media["schema"], &body, &format!("{method} {target}"));
}

/// Validates a line of a stream, or the data of an event.
#[track_caller]
pub fn check_item(path: &str, media_type: &str, item: &Value) {
    let (_, operation) = operation("GET", path);
    let content = &operation.unwrap()["responses"]["200"]["content"];
    let schema = &content[media_type]["x-item-schema"];
    assert!(!schema.is_null(), "{media_type} of {path} is not a documented stream");
    assert_conforms(schema, item, path);
}

#[track_caller]
fn assert_conforms(schema: &Value, value: &Value, context: &str) {
    let mut validators = VALIDATORS.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
    let validator = validators.entry(schema.to_string()).or_insert_with(|| {
        let mut full_schema = schema.clone();
        full_schema["components"] = DOCUMENT["components"].clone();
        Arc::new(jsonschema::draft202012::new(&full_schema).unwrap())
    });
    let validator = validator.clone();
    drop(validators);
    let errors: Vec<String> = validator.iter_errors(value).map(|error| error.to_string()).collect();
    assert!(errors.is_empty(), "{context}: {value} is not as documented: {errors:#?}");
}
