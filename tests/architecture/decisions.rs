//! The rules on the sources of decisions: state instead of metrics, and one table of protocol levels.

use crate::Source;
use crate::lexer::{Token, tokens};
use crate::rules::Violation;

/// The paths that may read metrics, because they only report them.
const METRIC_READERS: &[&str] =
    &["src/base/metrics", "src/actors/raft/report.rs", "src/actors/scrub.rs"];

const LEVEL_TABLES: &[&str] =
    &["src/storage/base/types/level.rs", "src/storage/base/types/since.rs"];

/// The paths that may know old levels and formats. The reference model checks the rules, and so has its own copy.
const OLD_LEVELS: &[&str] = &["src/storage/migrate/", "src/storage/kv/model"];

/// The names of values that hold a protocol level or a format version. In the B-tree, `level` is the height of a node.
const VERSIONED: &[&str] =
    &["level", "protocol_level", "newest_level", "raised", "format", "version"];
const TREE_PATHS: &[&str] =
    &["src/storage/btree", "src/storage/store/", "src/storage/verify/", "src/storage/migrate/"];

/// Finds reads of a gauge or a counter, constants with the number of a level, and comparisons with such a number. Tests may have both.
pub fn violations(source: &Source) -> Vec<Violation> {
    use Token::{Punct, Word};
    if source.module().is_none() || source.path.contains("/tests") {
        return Vec::new();
    }
    let is_among = |paths: &[&str]| paths.iter().any(|path| source.path.starts_with(path));
    let mut violations = Vec::new();
    for window in tokens(&source.text).windows(6) {
        let rule = match std::array::from_fn::<_, 5, _>(|index| window[index].token) {
            [Word("mod"), Word("tests"), Punct('{'), _, _] => break,
            [Word("metrics"), Punct('.'), _, Punct('.'), Word("get")]
                if !is_among(METRIC_READERS) =>
            {
                "metrics are write-only; read the state that this one reports"
            }
            [Word("const"), _, Punct(':'), Word("Level"), Punct('=')]
                if !is_among(LEVEL_TABLES) && !is_among(OLD_LEVELS) =>
            {
                "the level of a feature belongs in `types::since`"
            }
            [Word(name), ..]
                if VERSIONED.contains(&name)
                    && !is_among(OLD_LEVELS)
                    && !(name == "level" && is_among(TREE_PATHS))
                    && compares_with_old_number(
                        &window[1..].iter().map(|it| it.token).collect::<Vec<_>>(),
                    ) =>
            {
                "only `storage::migrate` knows old levels and formats; ask it for a rule"
            }
            _ => continue,
        };
        violations.push(source.violation(window[0].line, rule.into()));
    }
    violations
}

/// Returns whether the tokens after a name compare it with the number of an old level or format.
fn compares_with_old_number(tokens: &[Token<'_>]) -> bool {
    use Token::{Punct, Word};
    let ([Punct('<' | '>' | '=' | '!'), Punct('='), Word(number), ..]
    | [Punct('<' | '>'), Word(number), ..]) = tokens.trim_prefix(&[Punct('('), Punct(')')])
    else {
        return false;
    };
    *number == "FIRST_LEVEL" || number.parse().is_ok_and(|number: u16| (3..=13).contains(&number))
}

#[test]
fn features_are_those_of_the_newest_level() {
    let table = include_str!("../../src/storage/base/types/since.rs");
    let newest = format!("= {};", conuredb::types::NEWEST_LEVEL);
    for line in table.lines().filter(|line| line.starts_with("pub const")) {
        assert!(
            line.ends_with(&newest),
            "every peer has this feature, so delete its checks: {line}"
        );
    }
}

#[test]
fn metric_reads_and_level_constants_are_found() {
    let count =
        |text: &str| violations(&Source { path: "src/os.rs".into(), text: text.into() }).len();
    assert_eq!(count("self.metrics.term.get();"), 1);
    assert_eq!(count("const NEW_LEVEL: Level = 12;"), 1);
    assert_eq!(count("if state.level() >= 9 && format < 8 && level > FIRST_LEVEL { a.b() }"), 3);
    assert_eq!(count("if state.level() >= since::NEW && record.version == 1 { a.b() }"), 0);
    assert_eq!(count("metrics.term.set(1); mod tests { fn f() { metrics.term.get(); } }"), 0);
}
