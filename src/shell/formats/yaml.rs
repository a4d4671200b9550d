//! YAML, read from the parser's events because its document model would turn `1.10` into `1.1`.

use std::collections::{HashMap, HashSet};
use std::iter::Chain;
use std::rc::Rc;
use std::str::{Chars, Lines};

use yaml_rust2::parser::{Event, Parser};
use yaml_rust2::scanner::TScalarStyle;

use super::object::{MAX_DEPTH, Node};

/// The limit on what aliases add, which can be exponential in the size of the file. A node counts as `NODE_BYTES`.
const MAX_ALIAS_BYTES: usize = 64 << 20;
const NODE_BYTES: usize = 64;

/// The tags that do not change what a value means as text.
const PLAIN_TAGS: [&str; 7] = ["str", "int", "float", "bool", "null", "map", "seq"];

/// Returns whether a mapping can begin with this line, or `None` if the line is blank or a comment.
pub(crate) fn may_start_with(line: &str) -> Option<bool> {
    let line = line.trim();
    let has_colon = line.ends_with(':') || line.contains(": ") || line.contains(":\t");
    (!line.is_empty() && !line.starts_with('#'))
        .then(|| has_colon || line.starts_with(['-', '%', '?', '&', '!', '{']))
}

pub(crate) fn parse(text: &str) -> Result<Rc<Node>, String> {
    // The parser would take a byte-order mark for a part of a name.
    if let Some(index) = text.lines().position(|line| line.starts_with('\u{feff}')) {
        return Err(format!("line {}: YAML allows no byte-order mark here; remove it", index + 1));
    }
    let mut reader = Reader {
        // Without the marker, an empty block scalar at the end would get a line break.
        parser: Parser::new(
            text.chars().chain(if text.ends_with('\n') { "..." } else { "" }.chars()),
        ),
        unterminated: (1..).zip(text.lines()).last().filter(|_| !text.ends_with('\n')),
        source: Source { lines: text.lines(), rest: "".chars(), at: (0, 0) },
        column: 0,
        anchors: HashMap::new(),
        alias_bytes: 0,
        line: 1,
    };
    reader.document().map_err(|why| format!("line {}: {why}", reader.line))
}

struct Reader<'a> {
    parser: Parser<Chain<Chars<'a>, Chars<'a>>>,
    /// The last line and its number, if it has no line break.
    unterminated: Option<(usize, &'a str)>,
    source: Source<'a>,
    anchors: HashMap<usize, Rc<Node>>,
    alias_bytes: usize,
    line: usize,
    column: usize,
}

/// Finds the characters at positions that only advance.
struct Source<'a> {
    lines: Lines<'a>,
    rest: Chars<'a>,
    at: (usize, usize),
}

impl Source<'_> {
    /// Returns whether only blanks and comments separate the current character from a closing brace.
    fn is_before_brace(&self) -> bool {
        let following = self.rest.as_str().get(1..).into_iter().chain(self.lines.clone());
        following.filter_map(|text| text.trim_start().chars().next()).find(|c| *c != '#')
            == Some('}')
    }

    fn char_at(&mut self, line: usize, column: usize) -> Option<char> {
        if line > self.at.0 {
            (self.rest, self.at) = (self.lines.nth(line - self.at.0 - 1)?.chars(), (line, 0));
        }
        while self.at < (line, column) {
            self.rest.next();
            self.at.1 += 1;
        }
        self.rest.clone().next().filter(|_| self.at == (line, column))
    }
}

impl Reader<'_> {
    fn document(&mut self) -> Result<Rc<Node>, String> {
        let mut root = None;
        while let Some(node) = self.node(0)? {
            if !matches!(*node, Node::Null) && root.replace(node).is_some() {
                return Err("a second document ends here; import each from its own file".to_owned());
            }
        }
        Ok(root.unwrap_or_else(|| Rc::new(Node::Map(Vec::new()))))
    }

    /// Reads the next node, or `None` at the end of the enclosing one.
    fn node(&mut self, depth: usize) -> Result<Option<Rc<Node>>, String> {
        check_depth(depth)?;
        let (node, anchor) = match self.event()? {
            Event::Scalar(text, TScalarStyle::Plain, anchor, None) => (plain_scalar(text), anchor),
            Event::Scalar(text, _, anchor, Some(tag)) if tag.suffix != "str" => {
                match plain_scalar(text) {
                    Node::Text(text) | Node::Word(text) => {
                        (Node::Respelled(Box::new((text, None))), anchor)
                    }
                    node => (node, anchor),
                }
            }
            Event::Scalar(text, TScalarStyle::Literal | TScalarStyle::Folded, anchor, _) => {
                (Node::Text(self.block_scalar(text)), anchor)
            }
            Event::Scalar(text, _, anchor, _) => (Node::Text(text), anchor),
            Event::MappingStart(anchor, _) => (self.mapping(depth + 1)?, anchor),
            Event::SequenceStart(anchor, _) => {
                let items = std::iter::from_fn(|| self.node(depth + 1).transpose());
                (Node::List(items.collect::<Result<_, _>>()?), anchor)
            }
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned().ok_or("an alias refers to itself")?;
                return self.count_alias(&node, depth).map(|()| Some(node));
            }
            _ => return Ok(None),
        };
        let node = Rc::new(node);
        self.anchors.insert(anchor, node.clone());
        Ok(Some(node))
    }

    /// Removes the line break that the parser adds if the file ends without one.
    fn block_scalar(&mut self, mut text: String) -> String {
        if let Some((number, line)) = self.unterminated
            && !line.trim().is_empty()
            && self.parser.peek().is_ok_and(|(_, next)| next.line() > number)
            && text.strip_suffix('\n').is_some_and(|text| text.ends_with(line.trim_start()))
        {
            text.pop();
        }
        text
    }

    fn event(&mut self) -> Result<Event, String> {
        loop {
            let next = self.parser.next_token();
            let marker = next.as_ref().map_or_else(|error| error.marker(), |(_, marker)| marker);
            (self.line, self.column) = (marker.line(), marker.col());
            match next.map_err(|error| format!("invalid YAML: {}", error.info()))?.0 {
                Event::StreamStart | Event::DocumentStart | Event::DocumentEnd => {}
                Event::Scalar(.., Some(tag))
                | Event::MappingStart(_, Some(tag))
                | Event::SequenceStart(_, Some(tag))
                    if tag.handle == "!" || !PLAIN_TAGS.contains(&&*tag.suffix) =>
                {
                    return Err(format!(
                        "the tag {:?} is not supported; quote the value",
                        tag.suffix
                    ));
                }
                event => return Ok(event),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Node, String> {
        let (mut fields, mut merged) = (Vec::new(), Vec::new());
        let has_braces = self.source.char_at(self.line, self.column) == Some('{');
        loop {
            let (name, style) = match self.event()? {
                Event::Scalar(name, style, anchor, _) => {
                    if anchor > 0 {
                        let node = if style == TScalarStyle::Plain {
                            plain_scalar(name.clone())
                        } else {
                            Node::Text(name.clone())
                        };
                        self.anchors.insert(anchor, node.into());
                    }
                    (name, style)
                }
                // The parser ends the inner mapping of `[a: {b, c}]` at its first comma.
                Event::MappingEnd
                    if has_braces
                        && self.source.char_at(self.line, self.column) == Some(',')
                        && !self.source.is_before_brace() =>
                {
                    return Err("put each pair of this list in braces".to_owned());
                }
                Event::MappingEnd => break,
                _ => return Err("a key must be text; quote it".to_owned()),
            };
            let value = self.node(depth)?.ok_or("a key has no value")?;
            match &*value {
                _ if name != "<<" || style != TScalarStyle::Plain => fields.push((name, value)),
                Node::List(sources) => merged.extend(sources.iter().cloned()),
                _ => merged.push(value),
            }
        }
        let mut names: HashSet<String> = fields.iter().map(|(name, _)| name.clone()).collect();
        for source in merged {
            let Node::Map(defaults) = &*source else {
                return Err("<< must refer to a mapping".to_owned());
            };
            fields.extend(defaults.iter().filter(|(name, _)| names.insert(name.clone())).cloned());
        }
        Ok(Node::Map(fields))
    }

    fn count_alias(&mut self, node: &Node, depth: usize) -> Result<(), String> {
        check_depth(depth)?;
        self.alias_bytes += NODE_BYTES;
        match node {
            Node::Null => {}
            Node::Text(text) | Node::Word(text) | Node::Literal(text) => {
                self.alias_bytes += json_bytes(text)
            }
            Node::Respelled(spellings) => self.alias_bytes += spellings.0.len(),
            Node::List(items) => {
                items.iter().try_for_each(|item| self.count_alias(item, depth + 1))?
            }
            Node::Map(fields) => {
                for (name, value) in fields {
                    self.alias_bytes += json_bytes(name);
                    self.count_alias(value, depth + 1)?;
                }
            }
        }
        if self.alias_bytes > MAX_ALIAS_BYTES {
            return Err(format!(
                "aliases expand to more than {} MiB; split the file",
                MAX_ALIAS_BYTES >> 20
            ));
        }
        Ok(())
    }
}

fn check_depth(depth: usize) -> Result<(), String> {
    if depth > MAX_DEPTH { Err(format!("more than {MAX_DEPTH} levels of nesting")) } else { Ok(()) }
}

fn plain_scalar(text: String) -> Node {
    match &*text {
        "" | "~" | "null" | "Null" | "NULL" => Node::Null,
        _ if serde_json::from_str::<serde::de::IgnoredAny>(&text).is_ok() => Node::Literal(text),
        "True" | "TRUE" | "False" | "FALSE" => {
            Node::Respelled(Box::new((text.clone(), Some(text.to_lowercase()))))
        }
        _ if ["yes", "no", "on", "off"].iter().any(|word| word.eq_ignore_ascii_case(&text)) => {
            Node::Word(text)
        }
        _ if is_number(&text) => Node::Respelled(Box::new((text.clone(), json_number(&text)))),
        _ => Node::Text(text),
    }
}

/// Returns the digits and the base of a hexadecimal or octal number.
fn with_radix(text: &str) -> Option<(&str, u32)> {
    let (digits, radix) =
        text.strip_prefix("0x").zip(Some(16)).or(text.strip_prefix("0o").zip(Some(8)))?;
    (!digits.is_empty() && digits.chars().all(|c| c.is_digit(radix))).then_some((digits, radix))
}

/// Returns whether the core schema of YAML 1.2 reads `text` as a number.
fn is_number(text: &str) -> bool {
    let unsigned = text.trim_prefix(['+', '-']);
    with_radix(text).is_some()
        || matches!(unsigned, ".inf" | ".Inf" | ".INF")
        || matches!(text, ".nan" | ".NaN" | ".NAN")
        || (!unsigned.starts_with(char::is_alphabetic) && text.parse::<f64>().is_ok())
}

/// Respells a number for JSON, which has no infinity. `010` is refused too: it is 8 in YAML 1.1, and 10 in 1.2.
fn json_number(text: &str) -> Option<String> {
    if let Some((digits, radix)) = with_radix(text) {
        return Some(u128::from_str_radix(digits, radix).ok()?.to_string());
    }
    let text = text.trim_prefix('+');
    let zero_unless = |has_digit| if has_digit { "" } else { "0" };
    let json = text.split_once('.').map_or(text.to_owned(), |(whole, fraction)| {
        [
            whole,
            zero_unless(whole.ends_with(char::is_numeric)),
            ".",
            zero_unless(fraction.starts_with(char::is_numeric)),
            fraction,
        ]
        .concat()
    });
    serde_json::from_str::<serde::de::IgnoredAny>(&json).is_ok().then_some(json)
}

/// Returns an upper bound on the length of `text` in a JSON string.
fn json_bytes(text: &str) -> usize {
    text.len() + 5 * text.bytes().filter(|byte| matches!(byte, ..b' ' | b'"' | b'\\')).count()
}
