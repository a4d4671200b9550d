//! Architecture tests that enforce the layering of the code base. They read the sources as text and fail if a file
//! imports from a higher layer, uses a crate outside the modules allowed to use it, exceeds the line limit, or contains
//! markers of unfinished work.
//!
//! Read `rules.rs` first: its tables define the architecture. `imports.rs` finds the modules that a file refers to, in
//! any syntax. Both use `lexer.rs`, which skips comments and literals. `decisions.rs` has the rules on metrics and
//! protocol levels.
//!
//! Known limitations: re-exports are trusted (anything that `actors::messages` exports counts as a message, wherever it
//! was defined), and paths assembled by a macro are not detected. No code in this project assembles paths that way.

mod decisions;
mod imports;
mod lexer;
mod rules;

use std::fs;
use std::path::{Path, PathBuf};

use rules::Violation;

/// A source file: its slash-separated path from the project root, and its text.
pub struct Source {
    pub path: String,
    pub text: String,
}

impl Source {
    /// Returns the module path of a file under `src`, `crates/types/src` or `crates/client/src`, or `None` for a file
    /// elsewhere. `src/actors/raft/mod.rs` is `actors::raft`, a binary is `bin::<name>`, and a crate root has an empty
    /// path.
    ///
    /// The modules of the types crate, of `src/base` and of `src/storage/base` count as top-level modules. Those of the client crate
    /// count as submodules of `client`, unless they are listed in `rules::BASE_LAYER`.
    pub fn module(&self) -> Option<Vec<String>> {
        let path = self.path.strip_suffix(".rs")?;
        let in_client = path.strip_prefix("crates/client/src/");
        let roots = ["crates/types/src/", "src/storage/base/", "src/base/", "src/"];
        let relative = in_client.or(roots.iter().find_map(|root| path.strip_prefix(root)))?;
        let mut names: Vec<String> = relative.split('/').map(str::to_owned).collect();
        match names.last().map(String::as_str) {
            Some("lib") => names.clear(),
            Some("mod") => drop(names.pop()),
            _ => {}
        }
        let is_base = names.first().is_some_and(|top| rules::BASE_LAYER.contains(&top.as_str()));
        if in_client.is_some() && !is_base {
            names.insert(0, "client".to_owned());
        }
        Some(names)
    }
}

/// Returns all Rust files under `src`, `tests`, `crates` and `examples`, sorted by path.
fn sources() -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = Vec::new();
    for folder in ["src", "tests", "crates", "examples"] {
        collect(&root.join(folder), &mut paths);
    }
    paths.sort();
    assert!(paths.len() > 10, "only {} Rust files under {}", paths.len(), root.display());
    let read = |path: &PathBuf| {
        let relative = path.strip_prefix(root).unwrap().to_str().unwrap();
        Source { path: relative.to_owned(), text: fs::read_to_string(path).unwrap() }
    };
    paths.iter().map(read).collect()
}

fn collect(folder: &Path, paths: &mut Vec<PathBuf>) {
    let entries =
        fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    for entry in entries {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, paths);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            paths.push(path);
        }
    }
}

fn assert_none(violations: Vec<Violation>) {
    let lines: Vec<String> = violations.iter().map(Violation::to_string).collect();
    assert!(lines.is_empty(), "{} architecture violations:\n{}\n", lines.len(), lines.join("\n"));
}

#[test]
fn imports_follow_layering() {
    assert_none(sources().iter().flat_map(rules::upward_imports).collect());
}

#[test]
fn confined_crates_are_used_only_where_allowed() {
    assert_none(sources().iter().flat_map(rules::misplaced_crates).collect());
}

/// The tests of the storage engine build quickly only as long as its crate has none of the server's large dependencies.
#[test]
fn storage_crate_is_independent_of_the_server() {
    let manifests = [
        include_str!("../../src/storage/Cargo.toml"),
        // Skip the dev-dependencies of the types crate: they are not compiled for the tests of the storage crate.
        include_str!("../../crates/types/Cargo.toml").split("[dev-dependencies]").next().unwrap(),
    ];
    for line in manifests.iter().flat_map(|manifest| manifest.lines()) {
        let forbidden =
            ["actix", "tokio", "openraft", "conure-client", "conure-harness", "conuredb"];
        assert!(
            !forbidden.iter().any(|name| line.starts_with(name)),
            "forbidden dependency: {line}"
        );
    }
}

#[test]
fn metrics_are_write_only_and_levels_are_in_one_table() {
    assert_none(sources().iter().flat_map(decisions::violations).collect());
}

#[test]
fn files_are_within_line_limit() {
    assert_none(rules::oversized_files(&sources(), rules::OVERSIZED));
}

#[test]
fn no_unlisted_unsafe_code_or_unfinished_work() {
    assert_none(rules::unsafe_code(&sources(), rules::UNSAFE));
    assert_none(sources().iter().flat_map(rules::unfinished_work).collect());
}

#[test]
fn matches_on_operations_name_every_variant() {
    let product = sources().into_iter().filter(|source| source.module().is_some());
    assert_none(product.flat_map(|source| rules::wildcard_operation_arms(&source)).collect());
}

/// The CI gate selects ignored tests by their reason (`.ci/steps.sh`), so a test with an unknown reason would never
/// run.
#[test]
fn ignored_tests_have_a_known_reason() {
    let is_program =
        |word: &str| !word.contains([',', ':']) && !["a", "an", "and", "the"].contains(&word);
    let is_known = |reason: &str| {
        reason.starts_with("long: ")
            || reason
                .strip_prefix("needs ")
                .is_some_and(|programs| programs.split(' ').all(is_program))
    };
    for source in sources() {
        for line in source.text.lines().filter(|line| line.trim_start().starts_with("#[ignore")) {
            assert!(
                line.split('"').nth(1).is_some_and(is_known),
                "{}: {line}: the reason must be `needs PROGRAM…`, `needs root` or `long: …`",
                source.path
            );
        }
    }
}

#[test]
fn file_path_maps_to_module() {
    let module = |path: &str| Source { path: path.to_owned(), text: String::new() }.module();
    let names = |path: &str| module(path).map(|names| names.join("::"));
    assert_eq!(names("src/lib.rs").as_deref(), Some(""));
    assert_eq!(names("src/storage/lib.rs").as_deref(), Some(""));
    assert_eq!(names("src/storage/base/types/mod.rs").as_deref(), Some("types"));
    assert_eq!(names("src/base/logs.rs").as_deref(), Some("logs"));
    assert_eq!(names("src/actors/mod.rs").as_deref(), Some("actors"));
    assert_eq!(names("src/actors/raft/read.rs").as_deref(), Some("actors::raft::read"));
    assert_eq!(names("src/bin/conure-db.rs").as_deref(), Some("bin::conure-db"));
    assert_eq!(names("crates/client/src/lib.rs").as_deref(), Some("client"));
    assert_eq!(names("crates/client/src/kv.rs").as_deref(), Some("client::kv"));
    assert_eq!(names("crates/types/src/api/item.rs").as_deref(), Some("api::item"));
    assert_eq!(names("crates/sim/src/world.rs"), None);
}
