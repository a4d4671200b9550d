//! The encoding of an export, one key at a time.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::table::{SEPARATORS, needs_apostrophe};
use crate::client::Item;
use crate::shell::export_format;
use crate::shell::lexer::quote;
use crate::text;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    JsonLines,
    /// A flat object, because a nested one cannot hold both `a` and `a/b`.
    Object,
    Table {
        separator: &'static str,
    },
}

impl Writer {
    pub fn start(self) -> Vec<u8> {
        match self {
            Writer::JsonLines => Vec::new(),
            Writer::Object => b"{".to_vec(),
            // Excel reads UTF-8 only after a byte-order mark.
            Writer::Table { separator } => {
                "\u{feff}key,value,encoding,expires_at\r\n".replace(',', separator).into()
            }
        }
    }

    pub fn write(self, item: &Item, is_first: bool, to: &mut Vec<u8>) -> Result<(), String> {
        let bytes = [&item.key[..], item.value.as_deref().unwrap_or_default()];
        match (self, bytes.map(std::str::from_utf8)) {
            (Writer::JsonLines, _) => export_format::write(item, to),
            (Writer::Object, [Ok(key), Ok(value)]) => {
                let comma = if is_first { "" } else { "," };
                to.extend(
                    format!("{comma}\n  {}: {}", Value::from(key), Value::from(value)).bytes(),
                );
            }
            (Writer::Object, _) => {
                return Err(format!(
                    "cannot export {} in a JSON object: it or its value is not UTF-8; use --format jsonl or csv",
                    quote(&item.key)
                ));
            }
            (Writer::Table { separator }, texts) => {
                let ([key, value], encoding) = match texts {
                    [Ok(key), Ok(value)] if is_plain(key) && is_plain(value) => {
                        ([key, value].map(cell), "")
                    }
                    _ => (bytes.map(|bytes| cell(&STANDARD.encode(bytes))), "base64"),
                };
                let time =
                    |ms| humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms));
                // Marked as text, or a spreadsheet would save it in a local format.
                let expires_at =
                    item.expires_at_ms.map(|ms| format!("'{}", time(ms))).unwrap_or_default();
                to.extend(([&key, &value, encoding, &expires_at].join(separator) + "\r\n").bytes());
            }
        }
        Ok(())
    }

    pub fn end(self) -> &'static [u8] {
        if self == Writer::Object { b"\n}\n" } else { b"" }
    }
}

fn is_plain(text: &str) -> bool {
    text.chars().all(|c| !c.is_control() || "\t\r\n".contains(c))
}

fn cell(text: &str) -> String {
    let apostrophe = if needs_apostrophe(text) { "'" } else { "" };
    if text.contains(SEPARATORS) || text.contains(['"', '\r', '\n']) || text::trimmed(text) != text
    {
        format!("\"{apostrophe}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{apostrophe}{text}")
    }
}
