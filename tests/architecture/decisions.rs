//! The rules on the sources of decisions: state instead of metrics, and one table of protocol levels.

use crate::Source;
use crate::lexer::{Token, tokens};
use crate::rules::Violation;

/// The paths that may read metrics, because they only report them.
const METRIC_READERS: &[&str] =
    &["src/metrics", "src/actors/raft/report.rs", "src/actors/scrub.rs"];

const LEVEL_TABLES: &[&str] =
    &["src/storage/base/types/level.rs", "src/storage/base/types/since.rs"];

/// Finds reads of a gauge or a counter, and constants with the number of a level. Tests may have both.
pub fn violations(source: &Source) -> Vec<Violation> {
    use Token::{Punct, Word};
    if source.module().is_none() || source.path.contains("/tests") {
        return Vec::new();
    }
    let is_among = |paths: &[&str]| paths.iter().any(|path| source.path.starts_with(path));
    let mut violations = Vec::new();
    for window in tokens(&source.text).windows(5) {
        let rule = match std::array::from_fn(|index| window[index].token) {
            [Word("mod"), Word("tests"), Punct('{'), _, _] => break,
            [Word("metrics"), Punct('.'), _, Punct('.'), Word("get")]
                if !is_among(METRIC_READERS) =>
            {
                "metrics are write-only; read the state that this one reports"
            }
            [Word("const"), _, Punct(':'), Word("Level"), Punct('=')]
                if !is_among(LEVEL_TABLES) =>
            {
                "the level of a feature belongs in `types::since`"
            }
            _ => continue,
        };
        violations.push(source.violation(window[0].line, rule.into()));
    }
    violations
}

#[test]
fn metric_reads_and_level_constants_are_found() {
    let count =
        |text: &str| violations(&Source { path: "src/os.rs".into(), text: text.into() }).len();
    assert_eq!(count("self.metrics.term.get();"), 1);
    assert_eq!(count("const NEW_LEVEL: Level = 12;"), 1);
    assert_eq!(count("metrics.term.set(1); mod tests { fn f() { metrics.term.get(); } }"), 0);
}
