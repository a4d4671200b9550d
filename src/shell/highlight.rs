//! Syntax highlighting of the input line.
//!
//! The command is green, or red if it is unknown. Options are cyan, or red if the command has no such option. Quoted
//! words are yellow, and the keywords of a transaction are blue.

use reedline::{Color, Highlighter, StyledText};

use super::extra::Vocabulary;
use super::lexer::spans;
use super::spec::Spec;

/// The keywords of a transaction.
pub(crate) const TXN_WORDS: [&str; 4] = ["if", "then", "else", "commit"];

pub(crate) struct SyntaxHighlighter {
    pub vocabulary: Vocabulary,
}

impl Highlighter for SyntaxHighlighter {
    fn highlight(&self, line: &str, _cursor: usize) -> StyledText {
        let mut styled = StyledText::new();
        let mut styled_end = 0;
        let words = spans(line);
        let spec = words.first().and_then(|span| self.vocabulary.find(&line[span.clone()]));
        for (number, span) in words.iter().enumerate() {
            let word = &line[span.clone()];
            let color = match number {
                0 => self.command_color(spec, word, span.end == line.len()),
                _ => word_color(spec, word, span.end == line.len()),
            };
            styled.push((Color::Default.normal(), line[styled_end..span.start].to_owned()));
            styled.push((color.normal(), word.to_owned()));
            styled_end = span.end;
        }
        styled.push((Color::Default.normal(), line[styled_end..].to_owned()));
        styled
    }
}

impl SyntaxHighlighter {
    fn command_color(&self, spec: Option<&Spec>, word: &str, is_being_typed: bool) -> Color {
        let is_command_prefix = || self.vocabulary.all().any(|spec| spec.name.starts_with(word));
        match spec {
            Some(_) => Color::Green,
            None if is_being_typed && is_command_prefix() => Color::Default,
            None => Color::Red,
        }
    }
}

fn word_color(spec: Option<&Spec>, word: &str, is_being_typed: bool) -> Color {
    if word.starts_with(['"', '\'']) {
        return Color::Yellow;
    }
    let is_txn = spec.is_some_and(|spec| spec.name == "txn");
    if is_txn && TXN_WORDS.contains(&word) {
        return Color::Blue;
    }
    if is_txn || !word.starts_with('-') {
        return Color::Default;
    }
    let name = word.split_once('=').map_or(word, |(name, _)| name);
    let command_options =
        spec.map_or(&[][..], |spec| spec.options).iter().map(|option| option.name);
    let mut known = command_options.chain(["--", "-o", "--output", "--help", "-h"]);
    match known.clone().any(|option| option == name) {
        true => Color::Cyan,
        false if is_being_typed && known.any(|option| option.starts_with(name)) => Color::Default,
        false => Color::Red,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the words of a line that are not in the default colour.
    fn colored_words(line: &str) -> Vec<(String, Color)> {
        let styled =
            SyntaxHighlighter { vocabulary: Vocabulary::default() }.highlight(line, line.len());
        let text: String = styled.buffer.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!(text, line, "highlighting must not change the text");
        let words = styled.buffer.into_iter().filter_map(|(style, text)| {
            style.foreground.filter(|color| *color != Color::Default).map(|color| (text, color))
        });
        words.collect()
    }

    #[test]
    fn known_and_unknown_words_are_highlighted() {
        let line = |words: &[(&str, Color)]| -> Vec<(String, Color)> {
            words.iter().map(|(word, color)| (word.to_string(), *color)).collect()
        };
        let (green, red, cyan) = (Color::Green, Color::Red, Color::Cyan);
        assert_eq!(colored_words("  get k --meta "), line(&[("get", green), ("--meta", cyan)]));
        assert_eq!(colored_words("gett k"), line(&[("gett", red)]));
        assert_eq!(colored_words("ge"), line(&[]));
        assert_eq!(colored_words("get k --mtea x"), line(&[("get", green), ("--mtea", red)]));
        assert_eq!(colored_words("put k \"a b"), line(&[("put", green), ("\"a b", Color::Yellow)]));
        assert_eq!(colored_words("txn if a exists"), line(&[("txn", green), ("if", Color::Blue)]));
    }
}
