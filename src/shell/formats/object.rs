//! JSON and YAML objects. Nested objects become paths, and lists are stored as JSON.
//!
//! Scalars keep their spelling: `1.10` and `18446744073709551616` are never converted to numbers.

use std::fmt;
use std::rc::Rc;

use serde::de::{Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::Parsed;
use crate::shell::export_format::Line;
use crate::shell::lexer::quote;
use crate::types::MAX_KEY_BYTES;

/// Bounds the recursion over a [`Node`].
pub const MAX_DEPTH: usize = 100;

pub enum Node {
    Null,
    Text(String),
    /// A number or a boolean, spelled as JSON allows.
    Literal(String),
    List(Vec<Rc<Node>>),
    Map(Vec<(String, Rc<Node>)>),
}

pub fn from_json(text: &str) -> Result<Node, String> {
    let node = serde_json::from_str(text).and_then(|raw| JsonVisitor { depth: 0 }.convert(raw));
    node.map_err(|error| {
        let hint =
            "JSON needs double quotes, and allows no comments, trailing commas or surrounding text";
        format!("invalid JSON: {error}; {hint}")
    })
}

pub fn flatten(root: &Node) -> Result<Parsed, String> {
    let Node::Map(fields) = root else {
        return Err("the document is not an object of keys and values".to_owned());
    };
    let mut parsed = Parsed::default();
    add_fields("", fields, &mut parsed)?;
    Ok(parsed)
}

fn add_fields(
    prefix: &str,
    fields: &[(String, Rc<Node>)],
    parsed: &mut Parsed,
) -> Result<(), String> {
    for (name, node) in fields {
        let path = format!("{prefix}{name}");
        if path.is_empty() || path.len() > MAX_KEY_BYTES {
            return Err(format!(
                "a field gives a key of {} bytes; keys have 1 to {MAX_KEY_BYTES}",
                path.len()
            ));
        }
        let value = match &**node {
            Node::Map(fields) if !fields.is_empty() => {
                add_fields(
                    &format!("{}/", path.strip_suffix('/').unwrap_or(&path)),
                    fields,
                    parsed,
                )?;
                continue;
            }
            Node::Null => {
                if parsed.notes.is_empty() {
                    parsed.notes.push(format!(
                        "null is stored as an empty value, as in {}",
                        quote(path.as_bytes())
                    ));
                }
                String::new()
            }
            Node::Text(text) => text.clone(),
            node => to_json(node),
        };
        parsed.lines.push((parsed.lines.len() as u64 + 1, Line::text(path, value)));
    }
    Ok(())
}

fn to_json(node: &Node) -> String {
    let string = |text: &str| serde_json::Value::from(text).to_string();
    match node {
        Node::Null => "null".to_owned(),
        Node::Text(text) => string(text),
        Node::Literal(text) => text.clone(),
        Node::List(items) => {
            format!("[{}]", Vec::from_iter(items.iter().map(|item| to_json(item))).join(","))
        }
        Node::Map(fields) => {
            let fields =
                fields.iter().map(|(name, node)| format!("{}:{}", string(name), to_json(node)));
            format!("{{{}}}", Vec::from_iter(fields).join(","))
        }
    }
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
