//! The schemas of transaction requests and responses.

use serde_json::{Map, Value, json};

use super::{
    Fields, base64, duration, flag, list, number, object, one_of, or_null, reference,
    require_one_encoding, text,
};
use crate::http::contract::parameters::Kind;
use crate::types::{MAX_KEY_BYTES, MAX_TXN_RANGE_ITEMS};

pub(crate) fn add_to(schemas: &mut Map<String, Value>) {
    schemas.insert("Txn".to_owned(), request());
    schemas.insert("TxnAnswer".to_owned(), response());
}

/// Returns the schema of a key in a request body.
fn key() -> Value {
    json!({ "type": "string", "minLength": 1, "maxLength": MAX_KEY_BYTES })
}

/// Returns the fields that specify a range.
fn bounds() -> Fields {
    fields! {
        prefix?: text(), prefix_base64?: base64(),
        start?: text(), start_base64?: base64(), end?: text(), end_base64?: base64(),
    }
}

fn request() -> Value {
    let compare = object(fields! {
        key?: key(), key_base64?: base64(), is?: one_of(&["=", "!=", "<", "<=", ">", ">="]),
        value?: text(), value_base64?: base64(), version?: number(),
        create_revision?: number(), mod_revision?: number(), exists?: flag(),
    });
    let put = fields! {
        op: one_of(&["put"]), key?: key(), key_base64?: base64(), value?: text(), value_base64?: base64(),
        ttl?: duration(), lease?: Kind::Lease.schema(),
    };
    let integer = || json!({ "anyOf": [Kind::Integer.schema(), { "type": "string", "pattern": "^-?[0-9]+$" }] });
    let add = fields! {
        op: one_of(&["add"]), key?: key(), key_base64?: base64(),
        delta: integer(), min?: integer(), max?: integer(), ttl?: duration(),
    };
    let key_operation = |op| fields! { op: one_of(&[op]), key?: key(), key_base64?: base64() };
    let range = fields! {
        op: one_of(&["range"]),
        limit?: json!({ "type": "integer", "minimum": 1, "maximum": MAX_TXN_RANGE_ITEMS }),
        reverse?: flag(), keys_only?: flag(),
    };
    let operations = list(json!({
        "oneOf": [
            object(put),
            object(add),
            object(key_operation("get")),
            object(range.into_iter().chain(bounds())),
            object(key_operation("delete").into_iter().chain(bounds())),
        ]
    }));
    object(fields! {
        compare?: list(require_one_encoding(compare, "key")), success?: operations.clone(), failure?: operations,
    })
}

fn response() -> Value {
    let put = fields! { op: one_of(&["put"]), create_revision: number(), version: number() };
    let get = fields! {
        op: one_of(&["get"]), item?: or_null(reference("Item")), too_large?: flag(), forgotten?: flag(),
    };
    let range = fields! {
        op: one_of(&["range"]), items?: list(reference("Item")), more?: flag(), forgotten?: flag(),
    };
    let delete = fields! { op: one_of(&["delete"]), deleted: number() };
    let add = fields! { op: one_of(&["add"]), value: text(), create_revision: number(), version: number() };
    let results = [object(put), object(add), object(get), object(range), object(delete)];
    object(
        fields! { succeeded: flag(), revision: number(), results: list(json!({ "oneOf": results })) },
    )
}
