//! The JSON that docs/API.md promises for the records of the model, and its comparison with a response.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use conure_storage::storage::kv::ChangeKind;
use conure_storage::storage::kv::model::State;
use conuredb::types::Record;
use serde_json::{Value, json};

use crate::deadlines::Deadlines;

/// Stands for any value except null, such as a cursor.
pub const ANY: &str = "<any>";

/// Returns whether `actual` has all members of `expected`, at any depth. A missing member counts as null.
pub fn fits(actual: &Value, expected: &Value, deadlines: &Deadlines) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(members)) => {
            members.iter().all(|(name, member)| match member.as_u64().zip(actual[name].as_u64()) {
                Some((log_ms, wall_ms)) if name == "expires_at_ms" => {
                    deadlines.agree(log_ms, wall_ms)
                }
                _ => fits(&actual[name], member, deadlines),
            })
        }
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(one, other)| fits(one, other, deadlines))
        }
        _ => actual == expected || expected == ANY && !actual.is_null(),
    }
}

/// Like [`fits`], with an error that shows both.
pub fn check(actual: &Value, expected: &Value, deadlines: &Deadlines) -> Result<(), String> {
    if fits(actual, expected, deadlines) {
        return Ok(());
    }
    Err(format!("got {:.600}, but the model has {:.600}", actual.to_string(), expected.to_string()))
}

/// Returns the members that describe a record, without its key.
pub fn record(record: &Record, keys_only: bool) -> Value {
    let text = std::str::from_utf8(&record.value).ok();
    json!({
        "value": text.filter(|_| !keys_only),
        "value_base64": (text.is_none() && !keys_only).then(|| STANDARD.encode(&record.value)),
        "mod_revision": record.mod_revision,
        "create_revision": record.create_revision,
        "version": record.version,
        "expires_at_ms": record.expires_at_ms(),
        "lease": record.lease().map(|id| id.to_string()),
        "time_ms": record.authorship.time_ms,
        "user": record.authorship.user,
    })
}

pub fn item(key: &[u8], stored: &Record, keys_only: bool) -> Value {
    let mut item = record(stored, keys_only);
    item["key"] = String::from_utf8_lossy(key).into();
    item
}

/// Returns the items of all keys with a prefix.
pub fn items(state: &State, prefix: &str) -> Value {
    with_prefix(state, prefix).map(|(key, record)| item(key, record, false)).collect()
}

pub fn with_prefix<'a>(
    state: &'a State,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a Vec<u8>, &'a Record)> {
    state.iter().filter(|(key, _)| key.starts_with(prefix.as_bytes()))
}

pub fn kind_name(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Put => "put",
        ChangeKind::Delete => "delete",
        ChangeKind::Expire => "expire",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_may_only_add_members() {
        let expected = json!({"items": [{"version": 1, "lease": null}], "next": ANY});
        assert!(fits(
            &json!({"items": [{"version": 1, "key": "a"}], "next": "c"}),
            &expected,
            &Deadlines::default()
        ));
        for wrong in [
            json!({"items": [{"version": 2}], "next": "c"}),
            json!({"items": [{"version": 1, "lease": "7"}], "next": "c"}),
            json!({"items": [{"version": 1}, {"version": 1}], "next": "c"}),
            json!({"items": [{"version": 1}]}),
            Value::Null,
        ] {
            assert!(!fits(&wrong, &expected, &Deadlines::default()), "{wrong}");
        }
    }
}
