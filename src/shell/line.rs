//! A line of an export: a key and what it holds, as JSON.
//!
//! Exports of two other stores are known by their fields, and read as what they are. Both have base64 under `value`:
//!
//! | | known by | |
//! |---|---|---|
//! | `etcdctl get --prefix '' -w json` | `kvs`; in its elements `key`, `create_revision`, `mod_revision` in this order | `key` is base64, too |
//! | `consul kv export` | `flags` | |
//!
//! Lines of this store may have the same names as etcd's. Their order tells them apart: the API has `mod_revision` before
//! `create_revision`, `conuresh -o json` has `create_revision` before `key`.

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

/// See the module. Bytes that are no text stand in base64.
#[derive(Debug, Default)]
pub struct Line {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    /// How long from now on it is to live.
    ttl: Option<String>,
    /// Until when.
    expires_at_ms: Option<u64>,
    /// It ends with a lease, which belongs to the store that it came from.
    has_lease: bool,
}

const FIELDS: &[&str] = &["key", "key_base64", "value", "value_base64", "ttl", "expires_at_ms"];

/// Fields that say where a line comes from.
const SIGNS: [&str; 4] = ["key", "create_revision", "mod_revision", "flags"];

/// What a document holds: one line, or several.
struct Lines(Vec<Line>);

impl<'de> Deserialize<'de> for Lines {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Lines, D::Error> {
        from.deserialize_any(Reader)
    }
}

struct Reader;

impl<'de> Visitor<'de> for Reader {
    type Value = Lines;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with key and value")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Lines, A::Error> {
        let mut lines = Vec::new();
        while let Some(element) = elements.next_element::<Lines>()? {
            lines.extend(element.0);
        }
        Ok(Lines(lines))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Lines, A::Error> {
        let mut line = Line::default();
        let mut several = None;
        let mut names: Vec<String> = Vec::new();
        while let Some(name) = fields.next_key::<String>()? {
            if names.contains(&name) {
                return Err(A::Error::custom(format!("{name} stands there twice")));
            }
            match name.as_str() {
                "key" => line.key = fields.next_value()?,
                "key_base64" => line.key_base64 = fields.next_value()?,
                "value" => line.value = fields.next_value()?,
                "value_base64" => line.value_base64 = fields.next_value()?,
                "ttl" => line.ttl = fields.next_value()?,
                "expires_at_ms" => line.expires_at_ms = fields.next_value()?,
                "lease" => line.has_lease = fields.next_value::<Option<IgnoredAny>>()?.is_some(),
                "kvs" => several = Some(fields.next_value::<Lines>()?),
                "header" => {
                    fields.next_value::<IgnoredAny>()?;
                    several.get_or_insert(Lines(Vec::new()));
                }
                "mod_revision" | "create_revision" | "version" | "flags" | "count" | "more" => {
                    fields.next_value::<IgnoredAny>()?;
                }
                _ => return Err(A::Error::unknown_field(&name, FIELDS)),
            }
            names.push(name);
        }
        if let Some(several) = several {
            return Ok(several);
        }
        let [key, created, modified, flags] =
            SIGNS.map(|sign| names.iter().position(|name| name == sign));
        let is_of_etcd = key.is_some() && key < created && created < modified;
        if is_of_etcd {
            line.key_base64 = line.key.take();
        }
        if is_of_etcd || flags.is_some() {
            // Both leave away what is empty.
            line.value_base64 = Some(line.value.take().unwrap_or_default());
        }
        Ok(Lines(vec![line]))
    }
}

/// Writes the line of a record, with its end.
pub fn write(item: &Item, to: &mut Vec<u8>) {
    to.push(b'{');
    write_bytes(to, "key", &item.key);
    to.push(b',');
    write_bytes(to, "value", item.value.as_deref().unwrap_or_default());
    if let Some(ms) = item.expires_at_ms {
        to.extend_from_slice(format!(",\"expires_at_ms\":{ms}").as_bytes());
    }
    to.extend_from_slice(b"}\n");
}

/// Writes the same from a line of the API that has only revisions behind its value, and says whether it was such a line. The
/// fields cannot stand within a text, whose quotes are escaped.
pub fn copy(served: &[u8], to: &mut Vec<u8>) -> bool {
    const BEHIND: [&[u8]; 3] = [b",\"mod_revision\":", b",\"create_revision\":", b",\"version\":"];
    let kept = served.strip_suffix(b"}").and_then(|fields| {
        BEHIND.iter().try_rfold(fields, |fields, name| {
            let colon = fields.iter().rposition(|byte| !byte.is_ascii_digit())?;
            fields[..=colon].strip_suffix(*name)
        })
    });
    let Some(kept) = kept else { return false };
    to.extend_from_slice(kept);
    to.extend_from_slice(b"}\n");
    true
}

/// What a line has stored: key, value, and for how long.
pub type Put = (Key, Bytes, Option<u64>);

impl Line {
    /// The lines that a document holds, which mostly is one itself.
    pub fn decode(document: &[u8]) -> Result<Vec<Line>, String> {
        let text = text::decode(document).map_err(|why| why.to_string())?;
        serde_json::from_str(text).map(|Lines(lines)| lines).map_err(|error| {
            let said = error.to_string();
            let place = format!(" at line {} column {}", error.line(), error.column());
            let said = said.strip_suffix(&place).unwrap_or(&said);
            match (error.is_eof(), error.line()) {
                (true, _) => format!("{said}; `jq -c .` puts each document in one line"),
                (false, 1) => format!("{said} at column {}", error.column()),
                (false, line) => format!("{said} in line {line} of the array"),
            }
        })
    }

    /// What is to be stored at this time; `None` when it has expired, or ends with a lease of another store: a lock that
    /// nobody holds.
    pub fn into_put(self, now_ms: u64) -> Result<Option<Put>, String> {
        let key = bytes_of("key", self.key, self.key_base64)?;
        let value = bytes_of("value", self.value, self.value_base64)?;
        let key = Key::new(key).map_err(|error| error.to_string())?;
        if self.has_lease {
            return Ok(None);
        }
        let ttl_ms = match (self.ttl, self.expires_at_ms) {
            (None, None) => None,
            (Some(_), Some(_)) => return Err("ttl and expires_at_ms exclude each other".to_owned()),
            (None, Some(at_ms)) if at_ms <= now_ms => return Ok(None),
            (None, Some(at_ms)) => Some(at_ms - now_ms),
            (Some(ttl), None) => Some(ttl_ms(&ttl)?),
        };
        Ok(Some((key, value, ttl_ms)))
    }
}

fn ttl_ms(text: &str) -> Result<u64, String> {
    let ttl = text::duration(text)
        .map_err(|why| format!("ttl is {text:?}, no duration such as 30s: {why}"))?;
    let ttl_ms = u64::try_from(ttl.as_millis()).ok().filter(|ms| (1..=MAX_TTL_MS).contains(ms));
    ttl_ms.ok_or_else(|| format!("ttl is {text:?}, out of 1ms to 100 years"))
}

fn bytes_of(name: &str, text: Option<String>, base64: Option<String>) -> Result<Bytes, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => {
            let bytes = STANDARD.decode(base64);
            bytes.map(Bytes::from).map_err(|error| format!("{name}_base64: {error}"))
        }
        (None, None) => Err(format!("{name} is missing, or {name}_base64")),
        (Some(_), Some(_)) => Err(format!("{name} and {name}_base64 exclude each other")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn put(line: &str) -> Result<Option<Put>, String> {
        let mut lines = Line::decode(line.as_bytes())?;
        assert_eq!(lines.len(), 1, "{line}");
        lines.remove(0).into_put(1_000)
    }

    proptest! {
        #[test]
        fn what_is_exported_is_imported(
            key in proptest::collection::vec(any::<u8>(), 1..40),
            value in proptest::collection::vec(any::<u8>(), 0..40),
            expires_at_ms in proptest::option::of(1_001..u64::MAX),
        ) {
            let (key, value) = (Bytes::from(key), Some(Bytes::from(value)));
            let (create_revision, mod_revision, version) = (1, 2, 3);
            let item = Item { key, value, create_revision, mod_revision, version, expires_at_ms, lease: None };
            let mut line = Vec::new();
            write(&item, &mut line);
            prop_assert!(line.ends_with(b"\n") && !line[..line.len() - 1].contains(&b'\n'));
            let (key, value, ttl_ms) = put(std::str::from_utf8(&line).unwrap()).unwrap().unwrap();
            prop_assert_eq!((key.into_bytes(), Some(value)), (item.key, item.value));
            prop_assert_eq!(ttl_ms.map(|ttl_ms| ttl_ms + 1_000), expires_at_ms);
        }

        #[test]
        fn a_line_is_copied_as_it_would_be_written_unless_its_record_ends(
            value in r#"(,"mod_revision":1|,"create_revision":1|,"version":1|["\\}é1])*"#,
            expires_at_ms in proptest::option::of(any::<u64>()),
            lease in proptest::option::of(any::<u64>()),
            [create_revision, mod_revision, version] in any::<[u64; 3]>(),
        ) {
            let (key, value) = (Bytes::from_static(b"\xff"), Some(Bytes::from(value)));
            let lease = lease.and_then(crate::types::LeaseId::new);
            let item = Item { key, value, create_revision, mod_revision, version, expires_at_ms, lease };
            let (mut copied, mut written) = (Vec::new(), Vec::new());
            let stays = expires_at_ms.is_none() && lease.is_none();
            if stays {
                write(&item, &mut written);
            }
            prop_assert_eq!(copy(&serde_json::to_vec(&item).unwrap(), &mut copied), stays);
            prop_assert_eq!(copied, written);
        }
    }

    #[test]
    fn a_line_of_the_api_is_a_line() {
        let line =
            r#"{"key":"a","value_base64":"/w==","mod_revision":7,"create_revision":5,"version":2}"#;
        let (key, value, ttl_ms) = put(line).unwrap().unwrap();
        assert_eq!((key.as_bytes(), &value[..], ttl_ms), (&b"a"[..], &b"\xff"[..], None));
        assert_eq!(put(r#"{"key":"a","value":"","expires_at_ms":1000}"#), Ok(None));
        assert_eq!(put(r#"{"key":"a","value":"","ttl":"2s"}"#).unwrap().unwrap().2, Some(2_000));
    }

    /// Keys and values of a document, as text.
    fn puts(document: &str) -> Vec<(String, String)> {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let lines = Line::decode(document.as_bytes()).unwrap().into_iter();
        let puts = lines.map(|line| line.into_put(1_000).unwrap().unwrap());
        puts.map(|(key, value, _)| (text(key.as_bytes()), text(&value))).collect()
    }

    #[test]
    fn what_other_stores_export_is_never_stored_as_base64() {
        let foo = [("foo".to_owned(), "bar".to_owned())];
        let etcd =
            r#"{"key":"Zm9v","create_revision":2,"mod_revision":4,"version":3,"value":"YmFy"}"#;
        assert_eq!(puts(etcd), foo);
        let header = r#"{"header":{"cluster_id":1,"revision":9}"#;
        assert_eq!(puts(&format!(r#"{header},"kvs":[{etcd}],"count":1}}"#)), foo);
        assert_eq!(puts(&format!("{header}}}")), []);
        let empty = r#"{"key":"Zm9v","create_revision":2,"mod_revision":4,"version":3}"#;
        assert_eq!(puts(empty), [("foo".to_owned(), String::new())]);
        let held = etcd.replace('}', r#","lease":7587}"#);
        assert_eq!(put(&held), Ok(None));
        let consul = r#"{"key":"foo","flags":0,"value":"YmFy"}"#;
        assert_eq!(puts(consul), foo);
        assert_eq!(puts(&format!("[\n\t{consul}\n]\n")), foo);
    }

    #[test]
    fn a_line_of_this_store_is_text_though_it_might_be_base64() {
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
    fn a_line_that_is_none_says_why() {
        for (line, says) in [
            (r#"{"value":"v"}"#, "key is missing"),
            (r#"{"key":"","value":"v"}"#, "at least one byte"),
            (r#"{"key":"k"}"#, "value is missing"),
            (r#"{"key":"k","key_base64":"aw==","value":"v"}"#, "exclude each other"),
            (r#"{"key":"k","value_base64":"%"}"#, "value_base64: Invalid"),
            (r#"{"key":"k","value":"v","ttl":"soon"}"#, "no duration"),
            (r#"{"key":"k","value":"v","ttl":"0s"}"#, "out of 1ms"),
            (r#"{"key":"k","value":"v","ttl":"1s","expires_at_ms":5}"#, "exclude each other"),
            (r#"{"error":{"code":"timeout"}}"#, "unknown field `error`"),
            (r#"{"key":"k","key":"l","value":"v"}"#, "key stands there twice"),
            ("{\"key\":\"k\",", "`jq -c .` puts each document in one line"),
            ("k\tv", "expected value at column 1"),
        ] {
            let problem = put(line).expect_err(line);
            assert!(problem.contains(says), "{line}: {problem}");
        }
    }
}
