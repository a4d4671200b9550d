//! The objects of a transaction's body, read field by field. Texts are borrowed from the body.

use base64::Engine;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json_borrow::{ObjectAsVec, Value};

use super::bad;
use crate::api::item::BASE64;
use crate::http::error::Problem;
use crate::types::{KeyError, MAX_KEY_BYTES};

/// The names of a field of bytes: as text, and in base64.
type Spellings = [&'static str; 2];

pub const KEY: Spellings = ["key", "key_base64"];
pub const VALUE: Spellings = ["value", "value_base64"];

/// Names that an object of the body may have.
const MOST_FIELDS: usize = 10;

/// An object whose fields are taken by their names. An error names the field.
pub struct Fields<'a> {
    object: &'a ObjectAsVec<'a>,
    /// Those that it may have.
    names: Vec<&'static str>,
}

impl<'a> Fields<'a> {
    pub fn of(value: &'a Value<'a>) -> Result<Fields<'a>, Problem> {
        let object = value.as_object().ok_or_else(|| mistyped(value, "a map"))?;
        Ok(Fields { object, names: Vec::with_capacity(MOST_FIELDS) })
    }

    /// Of several fields with one name the last one counts.
    pub fn get(&mut self, name: &'static str) -> Option<&'a Value<'a>> {
        self.names.push(name);
        self.object.iter().filter(|(key, _)| *key == name).last().map(|(_, value)| value)
    }

    pub fn list(&mut self, name: &'static str) -> Result<&'a [Value<'a>], Problem> {
        let Some(value) = self.get(name) else { return Ok(&[]) };
        value.as_array().ok_or_else(|| mistyped(value, "a sequence").at(name))
    }

    pub fn text(&mut self, name: &'static str) -> Result<Option<&'a str>, Problem> {
        let text = |value: &'a Value<'a>| {
            value.as_str().ok_or_else(|| mistyped(value, "a string").at(name))
        };
        self.get(name).filter(|value| !value.is_null()).map(text).transpose()
    }

    /// A number or a switch.
    pub fn take<T: DeserializeOwned + Default>(
        &mut self,
        name: &'static str,
    ) -> Result<T, Problem> {
        let Some(value) = self.get(name) else { return Ok(T::default()) };
        serde_json::from_value(value.into()).map_err(|error| bad(error.to_string()).at(name))
    }

    /// Bytes, as text or in base64.
    pub fn bytes(&mut self, [name, in_base64]: Spellings) -> Result<Option<Bytes>, Problem> {
        match (self.text(name)?, self.text(in_base64)?) {
            (Some(_), Some(_)) => Err(bad(format!("{name} and {in_base64} exclude each other"))),
            (Some(text), None) => Ok(Some(Bytes::copy_from_slice(text.as_bytes()))),
            (None, Some(base64)) => match BASE64.decode(base64) {
                Ok(bytes) => Ok(Some(bytes.into())),
                Err(error) => Err(bad(error.to_string()).at(in_base64)),
            },
            (None, None) => Ok(None),
        }
    }

    /// What names a range: each bound is one byte longer than a key at most.
    pub fn bounds(&mut self) -> Result<[Option<Bytes>; 3], Problem> {
        let mut bound = |names: Spellings| match self.bytes(names)? {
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

    /// Refuses what was not taken.
    pub fn end(self) -> Result<(), Problem> {
        let unknown = self.object.keys().find(|name| !self.names.contains(name));
        let Some(name) = unknown else { return Ok(()) };
        let names = self.names.join("`, `");
        Err(bad(format!("unknown field `{name}`, expected one of `{names}`")))
    }
}

/// In the words that serde has for a number or a switch.
fn mistyped(value: &Value<'_>, expected: &str) -> Problem {
    let found = match value {
        Value::Null => "null".to_owned(),
        Value::Bool(switch) => format!("boolean `{switch}`"),
        Value::Number(_) if value.is_f64() => format!("floating point `{value}`"),
        Value::Number(_) => format!("integer `{value}`"),
        Value::Str(text) => format!("string {text:?}"),
        Value::Array(_) => "sequence".to_owned(),
        Value::Object(_) => "map".to_owned(),
    };
    bad(format!("invalid type: {found}, expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_read_in_names_and_texts_and_the_last_field_of_a_name_counts() {
        let body = r#"{"key":"first","k\u0065y":"a\n\u00e4","value":null,"value_base64":"/w=="}"#;
        let body: Value<'_> = serde_json::from_str(body).expect("JSON");
        let Ok(mut fields) = Fields::of(&body) else { panic!("it is an object") };
        assert_eq!(fields.bytes(KEY).ok(), Some(Some("a\nä".into())));
        assert_eq!(fields.bytes(VALUE).ok(), Some(Some(vec![0xff].into())));
        assert!(fields.end().is_ok());
    }
}
