//! Field-by-field parsing of the JSON objects in a transaction. Strings are borrowed from the body.

use base64::Engine;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json_borrow::{ObjectAsVec, Value};

use super::bad_body;
use crate::api::item::BASE64;
use crate::http::error::Problem;
use crate::types::{KeyError, MAX_KEY_BYTES, parse_counter};

/// The two names of a binary field: for text, and for base64.
type FieldNames = [&'static str; 2];

pub(crate) const KEY: FieldNames = ["key", "key_base64"];
pub(crate) const VALUE: FieldNames = ["value", "value_base64"];

/// The maximum number of field names that an object in the body accepts.
const MAX_FIELDS: usize = 10;

/// A JSON object whose fields are read by name. Errors name the field.
pub(crate) struct Fields<'a> {
    object: &'a ObjectAsVec<'a>,
    /// The field names that the parser has looked up so far. `finish` rejects all others.
    names: Vec<&'static str>,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(value: &'a Value<'a>) -> Result<Fields<'a>, Problem> {
        let object = value.as_object().ok_or_else(|| type_error(value, "a map"))?;
        Ok(Fields { object, names: Vec::with_capacity(MAX_FIELDS) })
    }

    /// Returns a field's value. If the name is repeated, the last value wins.
    pub(crate) fn get(&mut self, name: &'static str) -> Option<&'a Value<'a>> {
        self.names.push(name);
        self.object.iter().filter(|(key, _)| *key == name).last().map(|(_, value)| value)
    }

    pub(crate) fn list(&mut self, name: &'static str) -> Result<&'a [Value<'a>], Problem> {
        let Some(value) = self.get(name) else { return Ok(&[]) };
        value.as_array().ok_or_else(|| type_error(value, "a sequence").at(name))
    }

    pub(crate) fn text(&mut self, name: &'static str) -> Result<Option<&'a str>, Problem> {
        let text = |value: &'a Value<'a>| {
            value.as_str().ok_or_else(|| type_error(value, "a string").at(name))
        };
        self.get(name).filter(|value| !value.is_null()).map(text).transpose()
    }

    /// Reads a number or boolean.
    pub(crate) fn scalar<T: DeserializeOwned + Default>(
        &mut self,
        name: &'static str,
    ) -> Result<T, Problem> {
        let Some(value) = self.get(name) else { return Ok(T::default()) };
        serde_json::from_value(value.into()).map_err(|error| bad_body(error.to_string()).at(name))
    }

    /// Reads a signed integer. It may be a string, because JavaScript's numbers have only 53 bits.
    pub(crate) fn integer(&mut self, name: &'static str) -> Result<Option<i64>, Problem> {
        let Some(value) = self.get(name).filter(|value| !value.is_null()) else { return Ok(None) };
        let integer = serde_json::Value::from(value)
            .as_i64()
            .or_else(|| parse_counter(value.as_str()?.as_bytes()));
        integer.map(Some).ok_or_else(|| type_error(value, "a signed 64-bit integer").at(name))
    }

    /// Reads bytes given as text or as base64.
    pub(crate) fn bytes(
        &mut self,
        [name, base64_name]: FieldNames,
    ) -> Result<Option<Bytes>, Problem> {
        match (self.text(name)?, self.text(base64_name)?) {
            (Some(_), Some(_)) => {
                Err(bad_body(format!("{name} and {base64_name} are mutually exclusive")))
            }
            (Some(text), None) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
            (None, Some(base64)) => match BASE64.decode(base64) {
                Ok(bytes) => Ok(Some(bytes.into())),
                Err(error) => Err(bad_body(error.to_string()).at(base64_name)),
            },
            (None, None) => Ok(None),
        }
    }

    /// Reads `prefix`, `start` and `end`. Each may be at most one byte longer than a key.
    pub(crate) fn bounds(&mut self) -> Result<[Option<Bytes>; 3], Problem> {
        let mut bound = |names: FieldNames| match self.bytes(names)? {
            Some(bound) if bound.len() > MAX_KEY_BYTES + 1 => {
                Err(Problem::from(KeyError::TooLong { len_bytes: bound.len() }).at(names[0]))
            }
            bound => Ok(bound),
        };
        Ok([
            bound(["prefix", "prefix_base64"])?,
            bound(["start", "start_base64"])?,
            bound(["end", "end_base64"])?,
        ])
    }

    /// Fails if the object has a field that the parser never looked up.
    pub(crate) fn finish(self) -> Result<(), Problem> {
        let unknown = self.object.keys().find(|name| !self.names.contains(name));
        let Some(name) = unknown else { return Ok(()) };
        let names = self.names.join("`, `");
        Err(bad_body(format!("unknown field `{name}`, expected one of `{names}`")))
    }
}

/// Creates a type error, worded like serde's errors for numbers and booleans.
fn type_error(value: &Value<'_>, expected: &str) -> Problem {
    let found = match value {
        Value::Null => "null".to_owned(),
        Value::Bool(boolean) => format!("boolean `{boolean}`"),
        Value::Number(_) if value.is_f64() => format!("floating point `{value}`"),
        Value::Number(_) => format!("integer `{value}`"),
        Value::Str(text) => format!("string {text:?}"),
        Value::Array(_) => "sequence".to_owned(),
        Value::Object(_) => "map".to_owned(),
    };
    bad_body(format!("invalid type: {found}, expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_and_last_duplicate_field_wins() {
        let body = r#"{"key":"first","k\u0065y":"a\n\u00e4","value":null,"value_base64":"/w=="}"#;
        let body: Value<'_> = serde_json::from_str(body).unwrap();
        let Ok(mut fields) = Fields::new(&body) else { panic!("the body must be an object") };
        assert_eq!(fields.bytes(KEY).ok(), Some(Some("a\nä".into())));
        assert_eq!(fields.bytes(VALUE).ok(), Some(Some(vec![0xff].into())));
        assert!(fields.finish().is_ok());
    }
}
