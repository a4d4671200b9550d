//! The rules that keep the code for earlier releases apart from live code. Clippy checks the calls of former methods.

use std::collections::BTreeSet;

use crate::Source;
use crate::imports::imports;
use crate::lexer::{Token, tokens};
use crate::rules::Violation;

/// A former name, and the path of its module, joined by underscores.
type FormerName = (String, String);

/// Finds aliases and forwarders outside the `compat` folders, and live code that uses those inside.
pub fn violations(sources: &[Source]) -> Vec<Violation> {
    let tables = sources.iter().filter(|source| source.path.ends_with("/compat/names.rs"));
    let former: BTreeSet<FormerName> = tables.flat_map(former_names).collect();
    assert!(!former.is_empty(), "no former names were found");
    let live = sources.iter().filter(|source| !source.path.contains("/compat/"));
    live.flat_map(|source| misplaced_shims(source).into_iter().chain(uses(source, &former)))
        .collect()
}

fn former_names(table: &Source) -> Vec<FormerName> {
    let (mut module, mut names) = ("", Vec::new());
    for pair in tokens(&table.text).windows(2) {
        match [pair[0].token, pair[1].token] {
            [Token::Word("mod"), Token::Word(name)] => module = name,
            [Token::Word(name), Token::Punct(',' | ';' | '}')] => {
                names.push((module.to_owned(), name.to_owned()))
            }
            _ => {}
        }
    }
    names
}

/// Finds hidden re-exports that rename, and hidden methods without a comment that only call another one.
fn misplaced_shims(source: &Source) -> Vec<Violation> {
    let lines: Vec<&str> = source.text.lines().map(str::trim).collect();
    let is_shim = |lines: &[&str]| match lines {
        [_, "#[doc(hidden)]", item, ..] if item.starts_with("pub use ") => item.contains(" as "),
        [before, "#[doc(hidden)]", _, body, "}", ..] => {
            let callee = body.strip_prefix("self.").and_then(|call| call.split('(').next());
            !before.starts_with("///") && callee.is_some_and(|name| !name.contains('.'))
        }
        _ => false,
    };
    let shims = (0..lines.len()).filter(|&index| is_shim(&lines[index..]));
    shims
        .map(|index| source.violation(index + 3, "a former name belongs in `compat`".into()))
        .collect()
}

fn uses(source: &Source, former: &BTreeSet<FormerName>) -> Vec<Violation> {
    let module = source.module().unwrap_or_default();
    let own_names = if module.is_empty() || module == ["client"] {
        "root".to_owned()
    } else {
        module.join("_")
    };
    let is_forbidden = |path: &[String]| match path {
        [compat, rest @ ..] if compat == "compat" => {
            rest != ["names", &own_names, "*"]
                && rest.first().is_some_and(|file| file != "fallbacks")
        }
        _ => {
            (1..path.len()).any(|end| former.contains(&(path[..end].join("_"), path[end].clone())))
        }
    };
    let rule =
        |path: String| format!("`{path}` exists only for earlier releases; use the current name");
    let found =
        imports(&module, &source.text).into_iter().filter(|import| is_forbidden(&import.path));
    found.map(|import| source.violation(import.line, rule(import.path.join("::")))).collect()
}

#[test]
fn shims_and_their_uses_are_found() {
    let count = |text: &str| {
        let table = "pub mod env { pub use crate::env::Random as Chance; }";
        let files = [("src/compat/names.rs", table), ("src/os/mod.rs", text)];
        violations(&files.map(|(path, text)| Source { path: path.into(), text: text.into() })).len()
    };
    assert_eq!(count("use crate::env::Random; pub use crate::compat::names::os::*;"), 0);
    assert_eq!(count("use crate::compat::fallbacks::MOVED_TO;"), 0);
    assert_eq!(count("use crate::env::Chance;"), 1);
    assert_eq!(count("use crate::compat::names::env::*;"), 1);
    assert_eq!(count("\n#[doc(hidden)]\npub use self::New as Old;"), 1);
    assert_eq!(count("\n#[doc(hidden)]\npub fn old(&self) {\nself.new()\n}"), 1);
}
