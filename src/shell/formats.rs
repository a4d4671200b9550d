//! The file formats of `import` and `export`, and their detection.
//!
//! JSON Lines ([`super::export_format`]) are streamed. Every other format is parsed and checked as a whole, so that a
//! mistake or an ambiguity is reported before anything is written.

mod dotenv;
mod object;
mod rows;
pub mod table;
#[cfg(test)]
mod tests;
pub mod writer;
mod yaml;

use std::collections::{BTreeMap, HashMap};

use serde_json::value::RawValue;

use super::export_format::{Document, Line, Put};
use super::files::FileArg;
use super::lexer::quote;
use crate::text;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    JsonLines,
    Json,
    Csv,
    Tsv,
    Env,
    Yaml,
}

impl Format {
    pub fn from_name(name: &str) -> Option<Format> {
        Some(match &*name.to_ascii_lowercase() {
            "jsonl" | "ndjson" => Format::JsonLines,
            "json" => Format::Json,
            "csv" => Format::Csv,
            "tsv" | "tab" => Format::Tsv,
            "env" | "dotenv" => Format::Env,
            "yaml" | "yml" => Format::Yaml,
            _ => return None,
        })
    }

    /// Returns the format that a file's name implies.
    pub fn of_file(file: &FileArg) -> Option<Format> {
        let FileArg::File(path) = file else { return None };
        let name = path.file_name()?.to_string_lossy();
        Format::from_name(name.rsplit_once('.')?.1)
            .or(name.starts_with(".env").then_some(Format::Env))
    }
}

/// The contents of a file.
#[derive(Debug, Default)]
pub struct Parsed {
    /// Each key with its line or, in JSON and YAML, its ordinal number.
    lines: Vec<(u64, Line)>,
    /// Notices about skipped or reinterpreted input, for the user to check.
    pub notes: Vec<String>,
}

impl Parsed {
    /// Validates all lines, and drops exact repetitions. A put is `None` if its key has expired.
    pub fn into_puts(self, prefix: &[u8], now_ms: u64) -> Result<Vec<(u64, Option<Put>)>, String> {
        let (mut puts, mut seen) = (Vec::new(), HashMap::new());
        for (number, line) in self.lines {
            let put =
                line.into_put(prefix, now_ms).map_err(|why| format!("line {number}: {why}"))?;
            if let Some((key, value, ttl)) = put.clone()
                && let Some(earlier) = seen.insert(key.clone(), (value.clone(), ttl))
            {
                if earlier == (value, ttl) {
                    continue;
                }
                return Err(format!(
                    "the key {} has two different values; remove one",
                    quote(key.as_bytes())
                ));
            }
            puts.push((number, put));
        }
        Ok(puts)
    }
}

/// Returns whether `document` is one that [`Document`] is meant to read, as opposed to an object of keys and values.
pub fn is_record(document: &[u8]) -> bool {
    let fields = serde_json::from_slice::<BTreeMap<String, &RawValue>>(text::strip_bom(document));
    let fields = fields.unwrap_or_default();
    let has = |names: [&str; 2]| names.iter().any(|name| fields.contains_key(*name));
    let is_from_etcd =
        fields.get("header").is_some_and(|header| header.get().contains("\"revision\""));
    has(["key", "key_base64"])
        || ((is_from_etcd || has(["items", "kvs"])) && Document::decode(document).is_ok())
}

/// Parses a whole file. Without a `format`, exactly one must fit.
pub fn parse(text: &str, format: Option<Format>, layout: table::Layout) -> Result<Parsed, String> {
    match format {
        Some(Format::Json | Format::JsonLines) => object::flatten(&object::from_json(text)?),
        Some(Format::Yaml) => object::flatten(&*yaml::parse(text)?),
        Some(Format::Env) => dotenv::parse(text),
        Some(Format::Csv) => table::parse(text, layout, &table::SEPARATORS),
        Some(Format::Tsv) => table::parse(text, layout, &['\t']),
        None if text.trim_start().starts_with('{') => parse(text, Some(Format::Json), layout),
        None => parse_unknown(text, layout),
    }
}

fn parse_unknown(text: &str, layout: table::Layout) -> Result<Parsed, String> {
    let (mut fitting, mut problems) = (Vec::new(), String::new());
    for name in ["csv", "env", "yaml"] {
        match parse(text, Format::from_name(name), layout) {
            Ok(parsed) => fitting.push((name, parsed)),
            Err(problem) => problems += &format!("\n  as {name}: {problem}"),
        }
    }
    match &fitting[..] {
        [] => Err(format!("it fits no format{problems}")),
        [_] => Ok(fitting.remove(0).1),
        [(one, _), (other, _), ..] => {
            Err(format!("it can be read as {one} or as {other}; choose with --format"))
        }
    }
}
