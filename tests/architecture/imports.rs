//! Import analysis: finds the modules of this crate that a file refers to, whether by `use`, in a group, through
//! `super`, through an alias or inline in an expression.

use std::collections::BTreeMap;

use crate::lexer::{LocatedToken, Token, tokens};

/// A reference to a path inside the crate. `path` starts at the crate root and omits `crate`; its last segment is `*`
/// for a glob import.
#[derive(Debug, PartialEq, Eq)]
pub struct Import {
    pub path: Vec<String>,
    pub line: usize,
}

/// The first segments that denote the crate root: `crate`, the library's name as the binaries use it, and the crates
/// whose modules the library re-exports.
const ROOTS: [&str; 8] = [
    "crate",
    "conuredb",
    "conure_base",
    "conure_client",
    "conure_node",
    "conure_shell",
    "conure_storage",
    "conure_types",
];

/// Returns the crate paths referenced by `text`, the source of `module`.
pub fn imports(module: &[String], text: &str) -> Vec<Import> {
    let located = tokens(text);
    let mut parser = ImportParser {
        tokens: &located,
        position: 0,
        module: module.to_vec(),
        names: BTreeMap::new(),
        found: Vec::new(),
    };
    // The first pass collects the names that `use` and `mod` introduce, wherever they appear in the file.
    parser.parse_module();
    parser.position = 0;
    parser.found.clear();
    parser.parse_module();
    parser.found
}

struct ImportParser<'a> {
    tokens: &'a [LocatedToken<'a>],
    position: usize,
    /// The module at the current position, which may be an inline module such as `mod tests { … }`.
    module: Vec<String>,
    /// Local names for paths in the crate, mapped to the full paths.
    names: BTreeMap<String, Vec<String>>,
    found: Vec<Import>,
}

impl<'a> ImportParser<'a> {
    fn token(&self, ahead: usize) -> Option<Token<'a>> {
        self.tokens.get(self.position + ahead).map(|located_token| located_token.token)
    }

    fn word(&self, ahead: usize) -> Option<&'a str> {
        match self.token(ahead) {
            Some(Token::Word(word)) => Some(word),
            _ => None,
        }
    }

    fn consume(&mut self, token: Token) -> bool {
        let matches = self.token(0) == Some(token);
        self.position += usize::from(matches);
        matches
    }

    /// Reads to the end of the file or of the current inline module.
    fn parse_module(&mut self) {
        let mut depth = 0;
        while let Some(token) = self.token(0) {
            match token {
                Token::Word("use") => {
                    self.position += 1;
                    let absolute = self.consume(Token::Separator);
                    self.use_tree(if absolute { vec!["".to_owned()] } else { Vec::new() });
                }
                Token::Word("mod") => {
                    let Some(name) = self.word(1) else { break };
                    let mut inner = self.module.clone();
                    inner.push(name.to_owned());
                    self.names.insert(name.to_owned(), inner.clone());
                    self.position += 2;
                    if self.consume(Token::Punct('{')) {
                        let outer = std::mem::replace(&mut self.module, inner);
                        self.parse_module();
                        self.module = outer;
                    }
                }
                Token::Word(_) if self.token(1) == Some(Token::Separator) => self.inline_path(),
                Token::Punct('{') => {
                    depth += 1;
                    self.position += 1;
                }
                Token::Punct('}') => {
                    self.position += 1;
                    if depth == 0 {
                        return;
                    }
                    depth -= 1;
                }
                _ => self.position += 1,
            }
        }
    }

    /// Parses one path of a `use`, or all paths of a group such as `a::{b as c, d::*}`.
    fn use_tree(&mut self, mut path: Vec<String>) {
        let line = self.tokens.get(self.position).map_or(0, |located_token| located_token.line);
        loop {
            if self.consume(Token::Punct('{')) {
                while !self.consume(Token::Punct('}')) && self.position < self.tokens.len() {
                    self.use_tree(path.clone());
                    self.consume(Token::Punct(','));
                }
                return;
            }
            if self.consume(Token::Punct('*')) {
                path.push("*".to_owned());
            } else if let Some(word) = self.word(0) {
                // `a::{self}` refers to `a`.
                if word != "self" || path.is_empty() {
                    path.push(word.to_owned());
                }
                self.position += 1;
            } else {
                // Invalid Rust or a macro pattern: skip the token.
                self.position += 1;
                return;
            }
            if !self.consume(Token::Separator) {
                break;
            }
        }
        let mut name = path.last().cloned();
        if self.consume(Token::Word("as")) {
            name = self.word(0).map(str::to_owned);
            self.position += 1;
        }
        if let (Some(path), Some(name)) = (self.record(&path, line), name) {
            // Remember only lowercase names, which may be modules. Later uses of a type add nothing to the import that
            // was just recorded.
            if name.starts_with(char::is_lowercase) {
                self.names.insert(name, path);
            }
        }
    }

    /// Parses a path in an expression, a type or an attribute.
    fn inline_path(&mut self) {
        let line = self.tokens[self.position].line;
        let starts_here =
            self.position == 0 || self.tokens[self.position - 1].token != Token::Separator;
        let mut path = Vec::new();
        while let Some(word) = self.word(0) {
            path.push(word.to_owned());
            self.position += 1;
            if !self.consume(Token::Separator) {
                break;
            }
        }
        // A path that follows `<T>::` or `::` belongs to a type or to another crate.
        if starts_here {
            self.record(&path, line);
        }
    }

    /// Records `path` if it points into the crate, and returns the resolved path.
    fn record(&mut self, path: &[String], line: usize) -> Option<Vec<String>> {
        let path = self.resolve(path)?;
        self.found.push(Import { path: path.clone(), line });
        Some(path)
    }

    fn resolve(&self, path: &[String]) -> Option<Vec<String>> {
        let (first, rest) = path.split_first()?;
        let mut resolved = match first.as_str() {
            root if ROOTS.contains(&root) => Vec::new(),
            "self" => self.module.clone(),
            "super" => self.module.split_last()?.1.to_vec(),
            name => self.names.get(name)?.clone(),
        };
        let levels_up = rest.iter().take_while(|name| *name == "super").count();
        resolved.truncate(resolved.len().saturating_sub(levels_up));
        resolved.extend_from_slice(&rest[levels_up..]);
        Some(resolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the paths that `text` references if it is the source of `http::kv`.
    fn imported_paths(text: &str) -> Vec<String> {
        let module = ["http".to_owned(), "kv".to_owned()];
        imports(&module, text).iter().map(|import| import.path.join("::")).collect()
    }

    #[test]
    fn groups_are_expanded() {
        let text = "use crate::{actors::{self, messages::{Read, inside::Close}}, types::*};";
        assert_eq!(
            imported_paths(text),
            ["actors", "actors::messages::Read", "actors::messages::inside::Close", "types::*"]
        );
    }

    #[test]
    fn super_is_relative_to_enclosing_module() {
        assert_eq!(imported_paths("use super::super::actors::node;"), ["actors::node"]);
        assert_eq!(
            imported_paths("mod tests { use super::super::State; } use super::page;"),
            ["http::State", "http::page"]
        );
        assert_eq!(imported_paths("fn f() { if x { super::reply::ok() } }"), ["http::reply::ok"]);
    }

    #[test]
    fn inline_paths_are_found() {
        assert_eq!(
            imported_paths("fn f() -> crate::actors::raft::Term { todo() }"),
            ["actors::raft::Term"]
        );
        assert_eq!(imported_paths("log::info!(\"{}\", conuredb::os::NAME);"), ["os::NAME"]);
        assert_eq!(imported_paths("struct A(pub(crate) Vec<crate::types::Key>);"), ["types::Key"]);
    }

    #[test]
    fn aliases_are_resolved() {
        let text = "use crate::actors as cast; fn f() { cast::raft::vote() }";
        assert_eq!(imported_paths(text), ["actors", "actors::raft::vote"]);
        let text = "fn f() { messages::inside::ask() } use crate::actors::messages;";
        assert_eq!(imported_paths(text), ["actors::messages::inside::ask", "actors::messages"]);
        assert_eq!(imported_paths("mod page; use page::Page;"), ["http::kv::page::Page"]);
    }

    #[test]
    fn external_crates_are_ignored() {
        let text =
            "use std::{io, fmt as f}; use ::log::info; io::stdin(); <T as Into<u8>>::into(x)";
        assert!(imported_paths(text).is_empty(), "{:?}", imported_paths(text));
    }

    #[test]
    fn import_has_line_of_its_path() {
        let text = "// crate::os\nuse crate::{\n    types::Key,\n    actors::node,\n};\n";
        let lines: Vec<usize> = imports(&[], text).iter().map(|import| import.line).collect();
        assert_eq!(lines, [3, 4]);
    }
}
