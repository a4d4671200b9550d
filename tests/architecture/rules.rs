//! The architecture rules as tables, and the checks that apply them to a file. Every exception has a reason, and an
//! exception that is no longer needed is itself a violation.

use std::fmt;

use crate::Source;
use crate::imports::imports;
use crate::lexer::{Token, tokens};

/// The base layer: modules that any module may import, and that import nothing from higher layers.
pub const BASE_LAYER: &[&str] = &[
    "types",
    "addr",
    "api",
    "text",
    "causes",
    "codec",
    "config",
    "metrics",
    "env",
    "eventual",
    "health_code",
    "knobs",
    "logs",
    "memory",
    "planted_bugs",
    "platform",
    "progress",
    "proof",
    "protections",
    "sync",
    "threads",
];

/// A top-level module, and the modules it may import besides itself and the base layer.
struct Layer {
    name: &'static str,
    allowed: &'static [&'static str],
    /// Submodules of those in `allowed` that it still must not import.
    denied: &'static [&'static str],
    reason: &'static str,
}

const LAYERS: &[Layer] = &[
    Layer {
        name: "storage",
        allowed: &[],
        denied: &[],
        reason: "it is synchronous and independent of the actors, so that it can be tested in isolation",
    },
    Layer {
        name: "actors",
        allowed: &["storage"],
        denied: &[],
        reason: "it receives requests as messages, independently of the protocol",
    },
    Layer {
        name: "frontend",
        allowed: &["actors::messages"],
        denied: &["actors::messages::internal"],
        reason: "it is shared by all client protocols, and reaches the actors only through messages",
    },
    Layer {
        name: "http",
        allowed: &["actors::messages", "frontend"],
        denied: &["actors::messages::internal"],
        reason: "it reaches the actors only through messages, and `internal` is private to the actors",
    },
    Layer {
        name: "etcd",
        allowed: &["actors::messages", "frontend"],
        denied: &["actors::messages::internal"],
        reason: "it is a sibling of `http`, and neither may depend on the other",
    },
    Layer {
        name: "client",
        allowed: &[],
        denied: &[],
        reason: "it depends only on the server's HTTP API, like a client in any other language",
    },
    Layer {
        name: "shell",
        allowed: &["client"],
        denied: &[],
        reason: "it uses only what the client library offers",
    },
    Layer {
        name: "os",
        allowed: &["storage", "actors", "client", "shell"],
        denied: &[],
        reason: "it implements the traits of lower layers, and only the binaries use it",
    },
];

/// A family of crates, identified by their common name prefix, and the modules that may use it.
struct ConfinedCrate {
    prefix: &'static str,
    modules: &'static [&'static str],
    reason: &'static str,
}

const CONFINED_CRATES: &[ConfinedCrate] = &[
    ConfinedCrate {
        prefix: "openraft",
        modules: &["actors::raft"],
        reason: "the Raft library is hidden behind messages so that it can be replaced",
    },
    ConfinedCrate {
        prefix: "bincode",
        modules: &["codec"],
        reason: "it is unmaintained, so a single module wraps it, limits decoding and can replace it",
    },
    ConfinedCrate {
        prefix: "actix_web",
        modules: &["http", "actors::http", "bin"],
        reason: "only the HTTP server may depend on the HTTP framework",
    },
    ConfinedCrate {
        prefix: "actix",
        modules: &["actors", "frontend", "http", "os", "bin"],
        reason: "storage, client and shell run without an actor system",
    },
    ConfinedCrate {
        prefix: "tokio",
        modules: &[
            "actors",
            "frontend",
            "http",
            "etcd",
            "client",
            "shell",
            "os",
            "bin",
            "progress",
            "memory",
            "metrics::limits",
        ],
        reason: "storage and the base layer are synchronous, apart from the timeouts of `progress`, the waits of `memory` and the clock of the limits",
    },
    ConfinedCrate {
        prefix: "reqwest",
        modules: &["client", "progress", "os::replica_transport"],
        reason: "there is one HTTP client with one retry policy; requests between nodes are retried by their actor",
    },
    ConfinedCrate {
        prefix: "tonic",
        modules: &["etcd"],
        reason: "only the gRPC server may depend on the gRPC stack",
    },
    ConfinedCrate {
        prefix: "hyper",
        modules: &["etcd"],
        reason: "only the gRPC server may depend on the gRPC stack",
    },
    ConfinedCrate {
        prefix: "prost",
        modules: &["etcd", "storage::bolt", "bin::conure-db::etcd::wal"],
        reason: "only etcd's wire messages and file formats use protobuf",
    },
    ConfinedCrate {
        prefix: "rocksdb",
        modules: &["storage::rocks"],
        reason: "it is an optional replacement for the B-tree, invisible to higher layers",
    },
    ConfinedCrate { prefix: "reedline", modules: &["shell"], reason: "only the shell edits lines" },
    ConfinedCrate {
        prefix: "crossterm",
        modules: &["shell"],
        reason: "only the shell draws on a terminal",
    },
    ConfinedCrate {
        prefix: "indicatif",
        modules: &["shell"],
        reason: "only the shell shows progress bars",
    },
];

/// The maximum length of a file: about as much as a reader can keep in mind.
const MAX_LINES: usize = 450;

/// Files exempt from the line limit, each with its reason.
pub const OVERSIZED: &[(&str, &str)] = &[];

/// Files with unsafe code, each with its reason.
pub const UNSAFE: &[(&str, &str)] = &[
    ("src/os/heap.rs", "page size and purge delay of the allocator, which have no safe API"),
    ("src/os/heap/large.rs", "a global allocator, whose trait is unsafe"),
    (
        "src/base/platform/linux.rs",
        "advice on memory and resizing a mapping, which have no safe API",
    ),
    ("src/base/platform/linux/sockets.rs", "socket options that have no safe API"),
    ("src/storage/platform/linux.rs", "advice on memory, which has no safe API"),
    ("src/storage/platform/portable.rs", "replacing a mapping, which has no safe API"),
    (
        "src/storage/pages/cache.rs",
        "epoch-based page access, which avoids a reference count shared by all CPUs",
    ),
    (
        "src/storage/pages/cache/array.rs",
        "a zeroed page table that the kernel allocates on first touch",
    ),
    ("src/storage/pages/cache/cold.rs", "only this module knows that a block's memory is unused"),
    ("src/storage/pages/cache/frames.rs", "huge pages, which have no safe API"),
    (
        "src/storage/pages/cache/writer.rs",
        "the writer's private frames, which share the cache's memory",
    ),
];

/// Markers of unfinished work, in code and in comments.
const MARKERS: &[&str] = &["TODO", "FIXME", "XXX", "HACK"];
const FORBIDDEN_MACROS: &[&str] = &["dbg", "todo", "unimplemented"];

/// A broken rule and its location.
#[derive(Debug)]
pub struct Violation {
    path: String,
    line: usize,
    rule: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "  {}:{}: {}", self.path, self.line, self.rule)
    }
}

impl Source {
    pub fn violation(&self, line: usize, rule: String) -> Violation {
        Violation { path: self.path.clone(), line, rule }
    }
}

/// Returns whether `path` is `module` or lies inside it.
fn is_inside(path: &[String], module: &str) -> bool {
    let names: Vec<&str> = module.split("::").collect();
    path.len() >= names.len() && names.iter().zip(path).all(|(name, part)| name == part)
}

/// Returns whether `path` is a glob import that includes `module`.
fn glob_includes(path: &[String], module: &str) -> bool {
    let parent = path.strip_suffix(&["*".to_owned()]);
    parent.is_some_and(|parent| module.starts_with(&format!("{}::", parent.join("::"))))
}

/// Finds the arms that would silently accept a new variant of `Operation`. It relies on rustfmt's indentation.
pub fn wildcard_operation_arms(source: &Source) -> Vec<Violation> {
    let lines: Vec<&str> = source.text.lines().collect();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let is_name = |text: &str| text.trim().chars().all(|it| it == '_' || it.is_ascii_lowercase());
    let is_violation = |&number: &usize| {
        let arm = lines[number];
        let earlier = lines[..number].iter().rev().take_while(|line| indent(line) >= indent(arm));
        arm.split_once(" => ").is_some_and(|(pattern, _)| is_name(pattern))
            && earlier
                .filter(|line| indent(line) == indent(arm))
                .any(|line| line.trim_start_matches([' ', '|', '(']).starts_with("Operation::"))
    };
    let rule = "a match on `Operation` must name every variant";
    (0..lines.len())
        .filter(is_violation)
        .map(|number| source.violation(number + 1, rule.into()))
        .collect()
}

/// Finds the imports of `source` from higher layers. Binaries and tests may import anything.
pub fn upward_imports(source: &Source) -> Vec<Violation> {
    let Some(module) = source.module() else { return Vec::new() };
    let Some(top) = module.first().filter(|top| *top != "bin") else { return Vec::new() };
    let layer = LAYERS.iter().find(|layer| layer.name == top);
    if layer.is_none() && !BASE_LAYER.contains(&top.as_str()) {
        let rule = format!("`{top}` belongs to no layer; add it to the layers in {}", file!());
        return vec![source.violation(1, rule)];
    }
    let (allowed, denied, reason) = match layer {
        Some(layer) => (layer.allowed, layer.denied, layer.reason),
        None => (&[][..], &[][..], "the base layer must not depend on higher layers"),
    };
    let is_allowed = |path: &[String]| {
        let permitted = is_inside(path, top)
            || BASE_LAYER
                .iter()
                .chain(allowed)
                .any(|allowed_module| is_inside(path, allowed_module));
        let forbidden = denied.iter().any(|denied_module| {
            is_inside(path, denied_module) || glob_includes(path, denied_module)
        });
        permitted && !forbidden
    };
    imports(&module, &source.text)
        .iter()
        .filter(|import| !is_allowed(&import.path))
        .map(|import| {
            let path = import.path.join("::");
            source.violation(import.line, format!("`{top}` may not import `{path}`: {reason}"))
        })
        .collect()
}

/// Finds uses in `source` of crates that are confined to other modules.
pub fn misplaced_crates(source: &Source) -> Vec<Violation> {
    let Some(module) = source.module() else {
        return Vec::new();
    };
    let mut violations = Vec::new();
    for found in tokens(&source.text) {
        let Token::Word(word) = found.token else { continue };
        let has_prefix = |confined: &&ConfinedCrate| {
            let rest = word.strip_prefix(confined.prefix);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('_'))
        };
        // The first match wins: `actix_web` has its own rule, separate from that of `actix`.
        let Some(confined) = CONFINED_CRATES.iter().find(has_prefix) else { continue };
        if !confined.modules.iter().any(|allowed| is_inside(&module, allowed)) {
            let (modules, reason) = (confined.modules.join(", "), confined.reason);
            let rule = format!("`{word}` may be used only in {modules}: {reason}");
            violations.push(source.violation(found.line, rule));
        }
    }
    violations
}

/// Finds files longer than [`MAX_LINES`] that have no exception, and unneeded exceptions.
pub fn oversized_files(sources: &[Source], exceptions: &[(&str, &str)]) -> Vec<Violation> {
    let too_long = |source: &Source| {
        let lines = source.text.lines().count();
        let rule = format!("{lines} lines exceed the limit of {MAX_LINES}; split the file");
        (lines > MAX_LINES).then(|| source.violation(lines, rule))
    };
    with_exceptions(sources, exceptions, too_long)
}

/// Finds files that use `unsafe` and have no exception, and unneeded exceptions.
pub fn unsafe_code(sources: &[Source], exceptions: &[(&str, &str)]) -> Vec<Violation> {
    let is_unsafe = |source: &Source| {
        let located = tokens(&source.text);
        let found = located.iter().find(|found| found.token == Token::Word("unsafe"))?;
        Some(source.violation(
            found.line,
            "unsafe code must be listed in `UNSAFE` with a reason".to_owned(),
        ))
    };
    with_exceptions(sources, exceptions, is_unsafe)
}

fn with_exceptions(
    sources: &[Source],
    exceptions: &[(&str, &str)],
    check: impl Fn(&Source) -> Option<Violation>,
) -> Vec<Violation> {
    let is_excepted = |source: &&Source| exceptions.iter().any(|(path, _)| *path == source.path);
    let (excepted, others): (Vec<&Source>, Vec<&Source>) = sources.iter().partition(is_excepted);
    let mut violations: Vec<Violation> = others.into_iter().filter_map(&check).collect();
    for (path, reason) in exceptions {
        let is_needed =
            excepted.iter().any(|source| source.path == *path && check(source).is_some());
        if !is_needed {
            let rule = format!("this exception is no longer needed ({reason}); remove it");
            violations.push(Violation { path: (*path).to_owned(), line: 1, rule });
        }
    }
    violations
}

/// Finds markers of unfinished work, including in comments, and placeholder or debugging macros.
pub fn unfinished_work(source: &Source) -> Vec<Violation> {
    let mut violations = Vec::new();
    // This file and its tests necessarily contain the markers.
    if source.path.starts_with(file!().trim_end_matches(".rs")) {
        return violations;
    }
    for (index, line) in source.text.lines().enumerate() {
        let mut words = line.split(|char: char| !char.is_alphanumeric() && char != '_');
        if let Some(marker) = words.find(|word| MARKERS.contains(word)) {
            let rule = format!("{marker}: finish it, or open an issue");
            violations.push(source.violation(index + 1, rule));
        }
    }
    for pair in tokens(&source.text).windows(2) {
        if let [Token::Word(word), Token::Punct('!')] = [pair[0].token, pair[1].token]
            && FORBIDDEN_MACROS.contains(&word)
        {
            violations
                .push(source.violation(pair[0].line, format!("{word}! must not be committed")));
        }
    }
    violations
}

#[cfg(test)]
mod tests;
