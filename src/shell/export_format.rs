//! The export format: one JSON line per key and value.
//!
//! An import also accepts a page of a `GET /kv` scan: each element of its `items` counts as a line.
//!
//! The exports of two other stores are recognized by their fields and decoded accordingly. In both, the field `value`
//! is base64-encoded:
//!
//! | Source | Recognized by | Note |
//! |---|---|---|
//! | `etcdctl get --prefix '' -w json` | a `kvs` array whose elements have `key`, `create_revision` and `mod_revision` in this order | `key` is base64, too |
//! | `consul kv export` | `flags` | |
//!
//! ConureDB's own lines may have the same field names as etcd's. The order distinguishes them: the API puts
//! `mod_revision` before `create_revision`, and `conuresh -o json` puts `create_revision` before `key`.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::api::item::write_bytes;
use crate::client::Item;
use crate::text;
use crate::types::{Key, MAX_TTL_MS};

/// One line of an export. Bytes that are not text are base64-encoded.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Line {
    pub key: Option<String>,
    pub key_base64: Option<String>,
    pub value: Option<String>,
    pub value_base64: Option<String>,
    /// The TTL, counted from the time of the import.
    pub ttl: Option<String>,
    /// The absolute expiry time.
    pub expires_at_ms: Option<u64>,
    /// Whether the key is attached to a lease, which exists only in the source store.
    pub has_lease: bool,
}

const FIELDS: &[&str] = &["key", "key_base64", "value", "value_base64", "ttl", "expires_at_ms"];

/// The fields that identify the source of a line.
const MARKER_FIELDS: [&str; 4] = ["key", "create_revision", "mod_revision", "flags"];

/// One JSON document of the input: a line, an array of lines, or a page of a range.
#[derive(Default)]
pub(crate) struct Document {
    pub lines: Vec<Line>,
    /// Whether this is a page that is followed by more pages.
    pub has_more: bool,
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Document, D::Error> {
        from.deserialize_any(DocumentVisitor)
    }
}

struct DocumentVisitor;

impl<'de> Visitor<'de> for DocumentVisitor {
    type Value = Document;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with key and value")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Document, A::Error> {
        let mut all = Document::default();
        while let Some(element) = elements.next_element::<Document>()? {
            all.lines.extend(element.lines);
            all.has_more = element.has_more;
        }
        Ok(all)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Document, A::Error> {
        let mut line = Line::default();
        let (mut nested_lines, mut has_more) = (None, false);
        let mut names: Vec<String> = Vec::new();
        while let Some(name) = fields.next_key::<String>()? {
            if names.contains(&name) {
                return Err(A::Error::custom(format!("duplicate field {name}")));
            }
            match name.as_str() {
                "key" => line.key = fields.next_value()?,
                "key_base64" => line.key_base64 = fields.next_value()?,
                "value" => line.value = fields.next_value()?,
                "value_base64" => line.value_base64 = fields.next_value()?,
                "ttl" => line.ttl = fields.next_value()?,
                "expires_at_ms" => line.expires_at_ms = fields.next_value()?,
                "lease" => line.has_lease = fields.next_value::<Option<IgnoredAny>>()?.is_some(),
                "kvs" | "items" => nested_lines = Some(fields.next_value::<Document>()?.lines),
                "next" => has_more = fields.next_value::<Option<IgnoredAny>>()?.is_some(),
                "more" => has_more = fields.next_value()?,
                "header" => {
                    fields.next_value::<IgnoredAny>()?;
                    nested_lines.get_or_insert_default();
                }
                "mod_revision" | "create_revision" | "version" | "time_ms" | "user" | "flags"
                | "count" | "revision" => {
                    fields.next_value::<IgnoredAny>()?;
                }
                _ => return Err(A::Error::unknown_field(&name, FIELDS)),
            }
            names.push(name);
        }
        if let Some(lines) = nested_lines {
            if line != Line::default() {
                return Err(A::Error::custom("a record cannot also have items, kvs or header"));
            }
            return Ok(Document { lines, has_more });
        }
        if let Some(name) = names.iter().find(|name| matches!(name.as_str(), "next" | "revision")) {
            return Err(A::Error::unknown_field(name, FIELDS));
        }
        let [key, created, modified, flags] =
            MARKER_FIELDS.map(|marker| names.iter().position(|name| name == marker));
        let is_etcd = key.is_some() && key < created && created < modified;
        if is_etcd {
            line.key_base64 = line.key.take();
        }
        if is_etcd || flags.is_some() {
            // Both etcd and Consul omit an empty value.
            line.value_base64 = Some(line.value.take().unwrap_or_default());
        }
        Ok(Document { lines: vec![line], has_more: false })
    }
}

/// Writes the line for a record, including the newline.
pub(crate) fn write(item: &Item, to: &mut Vec<u8>) {
    to.push(b'{');
    write_bytes(to, "key", &item.key);
    to.push(b',');
    write_bytes(to, "value", item.value.as_deref().unwrap_or_default());
    if let Some(ms) = item.expires_at_ms {
        to.extend_from_slice(format!(",\"expires_at_ms\":{ms}").as_bytes());
    }
    to.extend_from_slice(b"}\n");
}

/// Fast path of `write`: copies a line from the API without parsing it, and drops the revisions and the authorship at its end.
/// Returns false and writes nothing unless the line ends with exactly those fields. Text inside a JSON string cannot be
/// mistaken for them, because quotes are escaped there.
pub(crate) fn copy(api_line: &[u8], to: &mut Vec<u8>) -> bool {
    const REVISION_FIELDS: [&[u8]; 3] =
        [b",\"mod_revision\":", b",\"create_revision\":", b",\"version\":"];
    fn without_number<'a>(fields: &'a [u8], name: &&[u8]) -> Option<&'a [u8]> {
        let colon = fields.iter().rposition(|byte| !byte.is_ascii_digit())?;
        fields[..=colon].strip_suffix(*name)
    }
    fn without_user(fields: &[u8]) -> Option<&[u8]> {
        let fields = fields.strip_suffix(b"\"")?;
        fields[..fields.iter().rposition(|byte| *byte == b'"')?].strip_suffix(b",\"user\":")
    }
    let stripped = api_line.strip_suffix(b"}").and_then(|fields| {
        let fields = without_user(fields).unwrap_or(fields);
        let fields = without_number(fields, &&b",\"time_ms\":"[..]).unwrap_or(fields);
        REVISION_FIELDS.iter().try_rfold(fields, without_number)
    });
    let Some(stripped) = stripped else { return false };
    to.extend_from_slice(stripped);
    to.extend_from_slice(b"}\n");
    true
}

/// The put for a line: key, value and TTL in milliseconds.
pub(crate) type Put = (Key, Bytes, Option<u64>);

impl Document {
    pub(crate) fn decode(document: &[u8]) -> Result<Document, String> {
        let text = text::decode(document)
            .or(Err("it is not UTF-8 text; save the file as UTF-8, without compression"))?;
        serde_json::from_str(&text).map_err(|error| {
            let message = error.to_string();
            let position = format!(" at line {} column {}", error.line(), error.column());
            let message = message.trim_suffix(&position);
            match (error.is_eof(), error.line()) {
                (true, _) => format!("{message}; use `jq -c .` to put each document on one line"),
                (false, 1) => format!("{message} at column {}", error.column()),
                (false, line) if message == "trailing characters" => {
                    format!(
                        "{message} in line {line}; use `jq -c .` to put each document on one line"
                    )
                }
                (false, line) => format!("{message} in line {line} of the document"),
            }
        })
    }
}

impl Line {
    pub(crate) fn text(key: String, value: String) -> Line {
        Line { key: Some(key), value: Some(value), ..Line::default() }
    }

    /// Converts the line to a put, with its remaining TTL as of `now_ms`. Returns `None` if the key has expired, or if
    /// it is attached to a lease of the source store: without that lease, an imported lock key would never be released.
    pub(crate) fn into_put(self, prefix: &[u8], now_ms: u64) -> Result<Option<Put>, String> {
        let key = decode_field("key", self.key, self.key_base64)?;
        let value = decode_field("value", self.value, self.value_base64)?;
        let key =
            if prefix.is_empty() || key.is_empty() { key } else { [prefix, &key].concat().into() };
        let key = Key::new(key).map_err(|error| error.to_string())?;
        if self.has_lease {
            return Ok(None);
        }
        let ttl_ms = match (self.ttl, self.expires_at_ms) {
            (None, None) => None,
            (Some(_), Some(_)) => {
                return Err("ttl and expires_at_ms are mutually exclusive".to_owned());
            }
            (None, Some(at_ms)) if at_ms <= now_ms => return Ok(None),
            (None, Some(at_ms)) => Some(at_ms - now_ms),
            (Some(ttl), None) => Some(ttl_ms(&ttl)?),
        };
        Ok(Some((key, value, ttl_ms)))
    }
}

fn ttl_ms(text: &str) -> Result<u64, String> {
    let ttl =
        text::duration(text).map_err(|why| format!("invalid duration {text:?} for ttl: {why}"))?;
    let ttl_ms = u64::try_from(ttl.as_millis()).ok().filter(|ms| (1..=MAX_TTL_MS).contains(ms));
    ttl_ms.ok_or_else(|| format!("ttl {text:?} is outside the range 1ms to 100 years"))
}

fn decode_field(name: &str, text: Option<String>, base64: Option<String>) -> Result<Bytes, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => {
            let bytes = STANDARD.decode(base64);
            bytes.map(Bytes::from).map_err(|error| format!("{name}_base64: {error}"))
        }
        (None, None) => Err(format!("{name} is missing; give {name} or {name}_base64")),
        (Some(_), Some(_)) => Err(format!("{name} and {name}_base64 are mutually exclusive")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn put(line: &str) -> Result<Option<Put>, String> {
        let mut lines = Document::decode(line.as_bytes())?.lines;
        assert_eq!(lines.len(), 1, "{line}");
        lines.remove(0).into_put(b"", 1_000)
    }

    proptest! {
        #[test]
        fn export_round_trips_through_import(
            key in proptest::collection::vec(any::<u8>(), 1..40),
            value in proptest::collection::vec(any::<u8>(), 0..40),
            expires_at_ms in proptest::option::of(1_001..u64::MAX),
        ) {
            let (key, value) = (Bytes::from(key), Some(Bytes::from(value)));
            let (create_revision, mod_revision, version) = (1, 2, 3);
            let item = Item { key, value, create_revision, mod_revision, version, expires_at_ms, ..Item::default() };
            let mut line = Vec::new();
            write(&item, &mut line);
            prop_assert!(line.ends_with(b"\n") && !line[..line.len() - 1].contains(&b'\n'));
            let (key, value, ttl_ms) = put(std::str::from_utf8(&line).unwrap()).unwrap().unwrap();
            prop_assert_eq!((key.into_bytes(), Some(value)), (item.key, item.value));
            prop_assert_eq!(ttl_ms.map(|ttl_ms| ttl_ms + 1_000), expires_at_ms);
        }

        #[test]
        fn copy_matches_write_unless_key_expires(
            value in r#"(,"mod_revision":1|,"create_revision":1|,"version":1|["\\}é1])*"#,
            expires_at_ms in proptest::option::of(any::<u64>()),
            lease in proptest::option::of(any::<u64>()),
            time_ms in proptest::option::of(any::<u64>()),
            [create_revision, mod_revision, version] in any::<[u64; 3]>(),
        ) {
            let (key, value) = (Bytes::from_static(b"\xff"), Some(Bytes::from(value)));
            let lease = lease.and_then(crate::types::LeaseId::new);
            let user = time_ms.map(|_| "shop".into());
            let item = Item { key, value, create_revision, mod_revision, version, expires_at_ms, lease, time_ms, user };
            let (mut copied, mut written) = (Vec::new(), Vec::new());
            let is_permanent = expires_at_ms.is_none() && lease.is_none();
            if is_permanent {
                write(&item, &mut written);
            }
            prop_assert_eq!(copy(&serde_json::to_vec(&item).unwrap(), &mut copied), is_permanent);
            prop_assert_eq!(copied, written);
        }
    }

    #[test]
    fn api_lines_are_accepted() {
        let line =
            r#"{"key":"a","value_base64":"/w==","mod_revision":7,"create_revision":5,"version":2}"#;
        let (key, value, ttl_ms) = put(line).unwrap().unwrap();
        assert_eq!((key.as_bytes(), &value[..], ttl_ms), (&b"a"[..], &b"\xff"[..], None));
        assert_eq!(put(r#"{"key":"a","value":"","expires_at_ms":1000}"#), Ok(None));
        assert_eq!(put(r#"{"key":"a","value":"","ttl":"2s"}"#).unwrap().unwrap().2, Some(2_000));
    }

    /// Returns the keys and values of a document, as text.
    fn puts(document: &str) -> Vec<(String, String)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let lines = Document::decode(document.as_bytes()).unwrap().lines.into_iter();
        let puts = lines.map(|line| line.into_put(b"", 1_000).unwrap().unwrap());
        puts.map(|(key, value, _)| (text(key.as_bytes()), text(&value))).collect()
    }

    #[test]
    fn etcd_and_consul_exports_are_base64_decoded() {
        let foo = [("foo".to_owned(), "bar".to_owned())];
        let etcd =
            r#"{"key":"Zm9v","create_revision":2,"mod_revision":4,"version":3,"value":"YmFy"}"#;
        assert_eq!(puts(etcd), foo);
        let header = r#"{"header":{"cluster_id":1,"revision":9}"#;
        assert_eq!(puts(&format!(r#"{header},"kvs":[{etcd}],"count":1}}"#)), foo);
        assert_eq!(puts(&format!("{header}}}")), []);
        let empty = r#"{"key":"Zm9v","create_revision":2,"mod_revision":4,"version":3}"#;
        assert_eq!(puts(empty), [("foo".to_owned(), String::new())]);
        let leased = etcd.replace('}', r#","lease":7587}"#);
        assert_eq!(put(&leased), Ok(None));
        let consul = r#"{"key":"foo","flags":0,"value":"YmFy"}"#;
        assert_eq!(puts(consul), foo);
        assert_eq!(puts(&format!("[\n\t{consul}\n]\n")), foo);
    }

    #[test]
    fn own_lines_are_not_base64_decoded() {
        let foo = [("Zm9v".to_owned(), "YmFy".to_owned())];
        for own in [
            r#"{"key":"Zm9v","value":"YmFy","mod_revision":4,"create_revision":2,"version":3}"#,
            r#"{"create_revision":2,"key":"Zm9v","mod_revision":4,"value":"YmFy","version":3}"#,
            r#"{"key":"Zm9v","value":"YmFy"}"#,
            r#"[{"key":"Zm9v","value":"YmFy"}]"#,
        ] {
            assert_eq!(puts(own), foo, "{own}");
        }
    }

    #[test]
    fn invalid_line_reports_cause() {
        for (line, expected) in [
            (r#"{"value":"v"}"#, "key is missing"),
            (r#"{"key":"","value":"v"}"#, "a key must not be empty"),
            (r#"{"key":"k"}"#, "value is missing"),
            (r#"{"key":"k","key_base64":"aw==","value":"v"}"#, "mutually exclusive"),
            (r#"{"key":"k","value_base64":"%"}"#, "value_base64: Invalid"),
            (r#"{"key":"k","value":"v","ttl":"soon"}"#, "invalid duration"),
            (r#"{"key":"k","value":"v","ttl":"0s"}"#, "outside the range 1ms"),
            (r#"{"key":"k","value":"v","ttl":"1s","expires_at_ms":5}"#, "mutually exclusive"),
            (r#"{"error":{"code":"timeout"}}"#, "unknown field `error`"),
            (r#"{"key":"k","key":"l","value":"v"}"#, "duplicate field key"),
            ("{\"key\":\"k\",", "use `jq -c .` to put each document on one line"),
            ("k\tv", "expected value at column 1"),
        ] {
            let problem = put(line).expect_err(line);
            assert!(problem.contains(expected), "{line}: {problem}");
        }
    }
}
