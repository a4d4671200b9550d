//! The file formats of `import` and `export`, and their detection.
//!
//! Every format but JSON Lines ([`super::export_format`]) is read here, as a [`Reader`] of one key at a time. The
//! line-based ones hold only that key in memory.

mod dotenv;
mod lines;
mod object;
mod properties;
pub(crate) mod puts;
mod rows;
mod scan;
pub(crate) mod table;
#[cfg(test)]
mod tests;
pub(crate) mod writer;
mod yaml;

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use self::lines::Lines;
use super::export_format::{Document, Line};
use super::files::{FileArg, Input};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    JsonLines,
    Json,
    Csv,
    Tsv,
    Env,
    Yaml,
    Properties,
    /// The output of `conuresh scan`.
    Scan,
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
            "properties" => Format::Properties,
            "scan" => Format::Scan,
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

/// One pass over a file.
pub(crate) trait Reader {
    /// Returns the next key with its line or, in JSON and YAML, its ordinal number.
    fn next(&mut self) -> Result<Option<(u64, Line)>, String>;

    /// Returns the notices about skipped or reinterpreted input so far, for the user to check.
    fn notes(&self) -> Vec<String> {
        Vec::new()
    }
}

/// An interpretation of a file, which starts any number of passes.
pub(crate) type Reading = Box<dyn Fn(&Input) -> Box<dyn Reader>>;

/// Returns whether `document` is one that [`Document`] is meant to read, as opposed to an object of keys and values.
pub(crate) fn is_record(document: &[u8]) -> bool {
    let fields = serde_json::from_slice::<BTreeMap<String, &RawValue>>(document);
    let fields = fields.unwrap_or_default();
    let has = |names: [&str; 2]| names.iter().any(|name| fields.contains_key(*name));
    let is_from_etcd =
        fields.get("header").is_some_and(|header| header.get().contains("\"revision\""));
    has(["key", "key_base64"])
        || ((is_from_etcd || has(["items", "kvs"])) && Document::decode(document).is_ok())
}

/// Interprets a file in the format that the user has `chosen`, or else that its name has `implied`. Without either,
/// exactly one must fit.
pub(crate) fn interpret(
    input: &Input,
    chosen: Option<Format>,
    implied: Option<Format>,
    layout: table::Layout,
) -> Result<Reading, String> {
    let reading = match chosen.or(implied) {
        Some(format) => read_as(input, format, layout),
        None => guess(input, layout),
    };
    let is_certain = chosen.is_some()
        || layout.has_header == Some(true)
        || matches!(implied, Some(Format::Scan | Format::Properties | Format::Env | Format::Yaml));
    if is_certain { reading } else { scan::rule_out(input, reading) }
}

fn read_as(input: &Input, format: Format, layout: table::Layout) -> Result<Reading, String> {
    match format {
        Format::Json | Format::JsonLines => lines::with_text(input, |text| {
            object::flatten(object::from_json(text)?.into(), text.len())
        }),
        Format::Yaml => {
            lines::with_text(input, |text| object::flatten(yaml::parse(text)?, text.len()))
        }
        Format::Env => Ok(Box::new(|input| Box::new(dotenv::Dotenv::new(input)))),
        Format::Properties => {
            Ok(Box::new(|input| Box::new(properties::Properties::new(Lines::new(input)))))
        }
        Format::Scan => Ok(Box::new(|input| Box::new(scan::Scan(Lines::new(input))))),
        Format::Csv => table::detect(input, layout, &table::SEPARATORS),
        Format::Tsv => table::detect(input, layout, &['\t']),
    }
}

fn guess(input: &Input, layout: table::Layout) -> Result<Reading, String> {
    let (mut lines, mut first, mut may_be_yaml) = (Lines::new(input), None, None);
    while let Some(line) = lines.next()? {
        first = first.or(line.trim_start().chars().next());
        may_be_yaml = may_be_yaml.or_else(|| yaml::may_start_with(&line));
    }
    if first == Some('{') {
        return read_as(input, Format::Json, layout);
    }
    let (mut fitting, mut problems) = (Vec::new(), String::new());
    for (name, format) in [("csv", Format::Csv), ("env", Format::Env), ("yaml", Format::Yaml)] {
        let reading = match format {
            // The parser would hold a large file of another format in memory.
            Format::Yaml if may_be_yaml == Some(false) => {
                Err("it does not begin with NAME: VALUE".to_owned())
            }
            _ => read_as(input, format, layout),
        };
        match reading.and_then(|reading| exhaust(&mut *reading(input)).map(|()| reading)) {
            Ok(reading) => fitting.push((name, reading)),
            Err(problem) => problems += &format!("\n  as {name}: {problem}"),
        }
    }
    let ambiguous =
        |one, other| Err(format!("it can be read as {one} or as {other}; choose with --format"));
    match &fitting[..] {
        [] => Err(format!("it fits no format{problems}")),
        [("env", _)] if dotenv::has_escapes_of_properties(input) => ambiguous("env", "properties"),
        [_] => Ok(fitting.remove(0).1),
        [(one, _), (other, _), ..] => ambiguous(one, other),
    }
}

fn exhaust(reader: &mut dyn Reader) -> Result<(), String> {
    while reader.next()?.is_some() {}
    Ok(())
}
