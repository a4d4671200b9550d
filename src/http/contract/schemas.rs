//! The schemas of request and response bodies, in JSON Schema 2020-12.
//!
//! The schemas are strict: an undeclared field violates the contract, so the tests fail if a document gains a field and
//! this file does not.

use serde_json::{Map, Value, json};

type Fields = Vec<(&'static str, Value)>;

/// Builds [`Fields`] for [`object`]: `name: schema`, or `name?: schema` for an optional field.
macro_rules! fields {
    (@ [$($done:tt)*]) => { vec![$($done)*] };
    (@ [$($done:tt)*] $name:ident: $schema:expr $(, $($rest:tt)*)?) => {
        fields!(@ [$($done)* (stringify!($name), $schema),] $($($rest)*)?)
    };
    (@ [$($done:tt)*] $name:ident?: $schema:expr $(, $($rest:tt)*)?) => {
        fields!(@ [$($done)* (concat!(stringify!($name), "?"), $schema),] $($($rest)*)?)
    };
    ($($all:tt)*) => { fields!(@ [] $($all)*) };
}

mod access;
mod cluster;
mod leases;
mod txn;

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

/// Returns the schema of an object with only these fields. Names that end in `?` are optional.
fn object<'n>(fields: impl IntoIterator<Item = (&'n str, Value)>) -> Value {
    let (mut properties, mut required) = (Map::new(), Vec::new());
    for (name, schema) in fields {
        match name.strip_suffix('?') {
            Some(name) => drop(properties.insert(name.to_owned(), schema)),
            None => {
                required.push(name);
                properties.insert(name.to_owned(), schema);
            }
        }
    }
    json!({
        "type": "object",
        "properties": properties,
        "required": required,
        "additionalProperties": false,
    })
}

fn text() -> Value {
    json!({ "type": "string" })
}

fn number() -> Value {
    json!({ "type": "integer", "minimum": 0 })
}

fn flag() -> Value {
    json!({ "type": "boolean" })
}

fn base64() -> Value {
    json!({ "type": "string", "contentEncoding": "base64" })
}

/// Returns the schema of a lease ID in responses.
fn lease_id() -> Value {
    json!({ "type": "string", "pattern": "^[0-9a-f]{16}$" })
}

fn duration() -> Value {
    json!({ "type": "string", "examples": ["30s"] })
}

fn one_of(values: &[&str]) -> Value {
    json!({ "type": "string", "enum": values })
}

fn list(items: Value) -> Value {
    json!({ "type": "array", "items": items })
}

fn or_null(schema: Value) -> Value {
    json!({ "anyOf": [schema, { "type": "null" }] })
}

/// Requires exactly one of the fields `name` and `name_base64`, the two encodings of bytes.
fn require_one_encoding(mut schema: Value, name: &str) -> Value {
    let requires = |name: String| json!({ "required": [name] });
    let either =
        json!({ "oneOf": [requires(name.to_owned()), requires(format!("{name}_base64"))] });
    let all = schema
        .as_object_mut()
        .and_then(|schema| schema.entry("allOf").or_insert_with(|| json!([])).as_array_mut());
    if let Some(all) = all {
        all.push(either);
    }
    schema
}

/// Returns the fields of a record.
fn record() -> Fields {
    fields! {
        value?: text(), value_base64?: base64(),
        mod_revision: number(), create_revision: number(), version: number(),
        expires_at_ms?: number(), lease?: lease_id(), time_ms?: number(), user?: text(),
    }
}

fn item() -> Value {
    let key = fields! { key?: text(), key_base64?: base64() };
    require_one_encoding(object(key.into_iter().chain(record())), "key")
}

fn version() -> Value {
    object(fields! {
        kind: one_of(&["put", "delete", "expire"]), revision: number(),
        value?: text(), value_base64?: base64(), create_revision?: number(), version?: number(),
        expires_at_ms?: number(), lease?: lease_id(), time_ms?: number(), user?: text(),
    })
}

fn event() -> Value {
    let change = object(fields! {
        key?: text(), key_base64?: base64(), value?: text(), value_base64?: base64(),
        mod_revision: number(), create_revision?: number(), version?: number(),
        expires_at_ms?: number(), lease?: lease_id(), time_ms?: number(), user?: text(), previous?: or_null(reference("Previous")),
    });
    require_one_encoding(change, "key")
}

/// Returns the schema of a problem document (RFC 9457). The fields after the first eight depend on `code`.
fn problem() -> Value {
    object(fields! {
        type: text(), title: text(), status: number(), detail: text(), code: text(),
        retryable: flag(), applied: one_of(&["no", "unknown"]), request_id?: text(),
        leader?: text(), leader_http?: text(),
        revision?: number(), current_revision?: or_null(number()), oldest_revision?: number(),
        last_sequence?: number(), resume_from?: number(), age_ms?: number(), max_ms?: number(),
        outage?: flag(), key?: text(), key_base64?: base64(), current_value?: text(), ttl_ms?: number(),
        max_bytes?: number(), max_ops?: number(), reasons?: list(text()), moved_to?: text(),
        revoked?: flag(), prefix?: text(), prefix_base64?: base64(), resource?: one_of(&["bytes", "keys"]),
        used?: number(), limit?: number(),
    })
}

/// Returns all schemas by name.
pub(crate) fn all() -> Map<String, Value> {
    let mut schemas = Map::new();
    let mut add = |name: &str, schema| drop(schemas.insert(name.to_owned(), schema));
    add("Ok", json!({ "type": "string", "const": "OK\n" }));
    add("Bytes", json!({ "type": "string", "format": "binary", "description": "Any bytes." }));
    add("Item", item());
    add("Version", version());
    let prefix = object(fields! { prefix?: text(), prefix_base64?: base64() });
    add("CommonPrefix", require_one_encoding(prefix, "prefix"));
    let page = fields! {
        items: list(reference("Item")), common_prefixes?: list(reference("CommonPrefix")),
        next: or_null(text()), revision: number(),
    };
    add("Page", object(page));
    let count = fields! {
        items: json!({ "type": "array", "maxItems": 0, "items": reference("Item") }),
        next: json!({ "type": "null" }), revision: number(), count: number(),
    };
    add("Count", object(count));
    let prefix = object(
        fields! { prefix?: text(), prefix_base64?: base64(), count: number(), bytes: number() },
    );
    add("PrefixUsage", require_one_encoding(prefix, "prefix"));
    let usage = fields! {
        count: number(), bytes: number(), common_prefixes: list(reference("PrefixUsage")),
        next: or_null(text()), revision: number(),
    };
    add("Usage", object(usage));
    let quota = object(fields! {
        prefix?: text(), prefix_base64?: base64(), bytes: number(), keys: number(),
        max_bytes: or_null(number()), max_keys: or_null(number()),
    });
    let quotas = list(require_one_encoding(quota, "prefix"));
    add("Quotas", object(fields! { quotas: quotas, revision: number() }));
    let history = fields! {
        items: list(reference("Version")), next: or_null(number()), trimmed: flag(),
        oldest_revision: number(), revision: number(),
    };
    add("History", object(history));
    let variants = ["Item", "History"].map(reference);
    add("ReadKey", json!({ "oneOf": variants }));
    let variants = ["Item", "Page", "Count", "History", "Usage"].map(reference);
    add("Read", json!({ "oneOf": variants }));
    add(
        "Lines",
        json!({ "type": "string", "description": "Newline-delimited JSON: one document per line." }),
    );
    let failed = object(fields! { error: reference("Problem") });
    add("Line", json!({ "oneOf": [reference("Item"), reference("CommonPrefix"), failed] }));
    let progress =
        object(fields! { progress: object(fields! { bytes: number(), total_bytes: number() }) });
    let end = object(fields! { end: object(fields! { revision: number() }) });
    add("PastLine", json!({ "oneOf": [progress, reference("Item"), end, failed] }));
    let written = fields! { revision: number(), create_revision: number(), version: number() };
    add("Written", object(written));
    add("Modified", json!({ "oneOf": [reference("Item"), reference("Written")] }));
    add("Deleted", object(fields! { deleted: number(), revision: number(), more?: flag() }));
    add("Events", json!({ "type": "string", "description": "Server-sent events." }));
    add("Previous", require_one_encoding(object(record()), "value"));
    add("Event", event());
    add("Marker", object(fields! { revision: number() }));
    add(
        "EventData",
        json!({ "anyOf": [reference("Event"), reference("Marker"), reference("Problem")] }),
    );
    add(
        "Metrics",
        json!({ "type": "string", "description": "OpenMetrics 1.0, or Prometheus text 0.0.4." }),
    );
    add("LogFilter", json!({ "type": "string", "examples": ["info,conuredb::http=debug"] }));
    add("LogLevel", object(fields! { filter: text() }));
    add("OpenApi", json!({ "type": "object", "required": ["openapi", "info", "paths"] }));
    add("Problem", problem());
    access::add_to(&mut schemas);
    txn::add_to(&mut schemas);
    leases::add_to(&mut schemas);
    cluster::add_to(&mut schemas);
    schemas
}
