//! JSON and YAML objects. Nested objects become paths, and lists are stored as JSON.
//!
//! Scalars keep their spelling: `1.10` and `18446744073709551616` are never converted to numbers.

use std::collections::HashMap;
use std::fmt;
use std::rc::Rc;

use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{Reader, Reading};
use crate::shell::export_format::Line;
use crate::shell::lexer::quote;
use crate::types::MAX_KEY_BYTES;

/// Bounds the recursion over a [`Node`].
pub(crate) const MAX_DEPTH: usize = 100;

/// The limit on the total length of the keys, each of which repeats the names of its parents: this many bytes, plus a
/// multiple of the file's size.
const MAX_PATH_BYTES: usize = 64 << 20;
const PATH_BYTES_PER_BYTE: usize = 16;

pub(crate) enum Node {
    Null,
    Text(String),
    /// Text that YAML 1.1 would read as a boolean.
    Word(String),
    /// A number or a boolean, spelled as JSON allows.
    Literal(String),
    /// A YAML number or boolean in another spelling, with that of JSON if it has one.
    Respelled(Box<(String, Option<String>)>),
    List(Vec<Rc<Node>>),
    Map(Vec<(String, Rc<Node>)>),
}

pub(crate) fn from_json(text: &str) -> Result<Node, String> {
    let node = serde_json::from_str(text).and_then(|raw| JsonVisitor { depth: 0 }.convert(raw));
    node.map_err(|error| {
        let hint =
            "JSON needs double quotes, and allows no comments, trailing commas or surrounding text";
        format!("invalid JSON: {error}; {hint}")
    })
}

pub(crate) fn flatten(root: Rc<Node>, file_bytes: usize) -> Result<Reading, String> {
    let Node::Map(fields) = &*root else {
        return Err("the document is not an object of keys and values".to_owned());
    };
    let limit_bytes = MAX_PATH_BYTES + PATH_BYTES_PER_BYTE * file_bytes;
    if path_bytes(fields, 0)? > limit_bytes {
        return Err(format!(
            "the nested names expand to more than {} MiB of keys; shorten them, or split the file",
            limit_bytes >> 20
        ));
    }
    Ok(Box::new(move |_| {
        Box::new(Fields {
            parents: vec![(String::new(), root.clone(), 0)],
            count: 0,
            null: None,
            word: None,
        })
    }))
}

/// Returns the total length of the keys. Fails if an object shares its name, because programs would keep only one.
fn path_bytes(fields: &[(String, Rc<Node>)], prefix_bytes: usize) -> Result<usize, String> {
    let (mut total, mut names) = (0, HashMap::new());
    for (name, node) in fields {
        let is_object = matches!(**node, Node::Map(_));
        if names.insert(name, is_object).is_some_and(|was_object| was_object || is_object) {
            return Err(format!(
                "the field {} occurs twice; merge the two",
                quote(name.as_bytes())
            ));
        }
        total += match &**node {
            Node::Map(fields) if !fields.is_empty() => {
                path_bytes(fields, prefix_bytes + name.len() + 1)?
            }
            _ => prefix_bytes + name.len(),
        };
    }
    Ok(total)
}

/// A depth-first traversal of an object.
struct Fields {
    /// The path of each enclosing object, the object, and the index of its next field.
    parents: Vec<(String, Rc<Node>, usize)>,
    count: u64,
    /// The first key whose value is null.
    null: Option<String>,
    /// The first [`Node::Word`] in a list.
    word: Option<String>,
}

impl Reader for Fields {
    fn next(&mut self) -> Result<Option<(u64, Line)>, String> {
        while let Some((prefix, parent, index)) = self.parents.pop() {
            let Node::Map(fields) = &*parent else { continue };
            let Some((name, node)) = fields.get(index) else { continue };
            let path = format!("{prefix}{name}");
            self.parents.push((prefix, parent.clone(), index + 1));
            if path.is_empty() || path.len() > MAX_KEY_BYTES {
                return Err(format!(
                    "a field gives a key of {} bytes; keys have 1 to {MAX_KEY_BYTES}",
                    path.len()
                ));
            }
            let mut value = String::new();
            match &**node {
                Node::Map(fields) if !fields.is_empty() => {
                    self.parents.push((format!("{}/", path.trim_suffix('/')), node.clone(), 0));
                    continue;
                }
                Node::Null => {
                    self.null.get_or_insert_with(|| quote(path.as_bytes()));
                }
                Node::Text(text) | Node::Word(text) => value.push_str(text),
                Node::Respelled(spellings) => value.push_str(&spellings.0),
                node => write_json(node, &mut value, &mut self.word)
                    .map_err(|why| format!("{}: {why}", quote(path.as_bytes())))?,
            }
            self.count += 1;
            return Ok(Some((self.count, Line::text(path, value))));
        }
        Ok(None)
    }

    fn notes(&self) -> Vec<String> {
        let null =
            self.null.iter().map(|key| format!("null is stored as an empty value, as in {key}"));
        let word = self.word.iter().map(|word| {
            format!("`{word}` in a list is text, as in YAML 1.2; write true or false for a boolean")
        });
        null.chain(word).collect()
    }
}

fn write_json(node: &Node, json: &mut String, word: &mut Option<String>) -> Result<(), String> {
    let string = |text: &str| serde_json::Value::from(text).to_string();
    let comma = |index| if index > 0 { "," } else { "" };
    match node {
        Node::Null => json.push_str("null"),
        Node::Text(text) => json.push_str(&string(text)),
        Node::Word(text) => {
            word.get_or_insert_with(|| text.clone());
            json.push_str(&string(text));
        }
        Node::Literal(text) => json.push_str(text),
        Node::Respelled(spellings) => match &**spellings {
            (_, Some(text)) => json.push_str(text),
            (text, None) => {
                return Err(format!(
                    "a list is stored as JSON, in which {text} has no certain meaning; quote it, or write a decimal number"
                ));
            }
        },
        Node::List(items) => {
            json.push('[');
            for (index, item) in items.iter().enumerate() {
                json.push_str(comma(index));
                write_json(item, json, word)?;
            }
            json.push(']');
        }
        Node::Map(fields) => {
            json.push('{');
            for (index, (name, node)) in fields.iter().enumerate() {
                json.extend([comma(index), &string(name), ":"]);
                write_json(node, json, word)?;
            }
            json.push('}');
        }
    }
    Ok(())
}

/// Reads the fields of an object in order, with any duplicates.
struct JsonVisitor {
    depth: usize,
}

impl JsonVisitor {
    fn convert(&self, raw: &RawValue) -> serde_json::Result<Node> {
        if self.depth > MAX_DEPTH {
            return Err(Error::custom(format!("more than {MAX_DEPTH} levels of nesting")));
        }
        let (text, inner) = (raw.get(), JsonVisitor { depth: self.depth + 1 });
        Ok(match text.as_bytes()[0] {
            b'{' => serde_json::Deserializer::from_str(text).deserialize_map(inner)?,
            b'[' => {
                let items = serde_json::from_str::<Vec<&RawValue>>(text)?.into_iter();
                Node::List(
                    items.map(|item| inner.convert(item).map(Rc::new)).collect::<Result<_, _>>()?,
                )
            }
            b'"' => Node::Text(serde_json::from_str(text)?),
            b'n' => Node::Null,
            _ => Node::Literal(text.to_owned()),
        })
    }
}

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Node, A::Error> {
        let mut fields = Vec::new();
        while let Some((name, raw)) = map.next_entry()? {
            fields.push((name, Rc::new(self.convert(raw).map_err(A::Error::custom)?)));
        }
        Ok(Node::Map(fields))
    }
}
