//! Tab completion of commands, options, keys and node names.
//!
//! The kind of a word comes from the command's usage string: `KEY` and `PREFIX` stand for keys of the store, and `ID`
//! for a node name. Keys are fetched with a small stale read and a short timeout, so typing never blocks for long. If
//! no server responds, no keys or node names are offered.

use std::ops::Range;
use std::time::Duration;

use reedline::{Completer, CompletionResult, Span, Suggestion};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::extra::Vocabulary;
use super::highlight::TXN_WORDS;
use super::lexer::{parse_partial, quote, spans};
use super::output;
use super::spec::Spec;
use crate::client::{Client, ReadOptions, Scan};

/// Maximum time that a key press waits for a server.
const FETCH_TIMEOUT: Duration = Duration::from_millis(150);

/// Maximum number of keys that are offered.
const MAX_KEYS: usize = 50;

/// Operations of a transaction, after `then` and `else`.
const TXN_OPERATIONS: [&str; 4] = ["put", "get", "delete", "scan"];

/// A source of completions from the cluster.
pub(crate) trait CompletionSource: Send {
    /// Returns keys that begin with `prefix`, in order.
    fn keys(&self, prefix: &[u8]) -> Vec<Vec<u8>>;

    /// Returns the names of the nodes.
    fn nodes(&self) -> Vec<String>;
}

/// Fetches completions from the shell's server.
pub(crate) struct ServerSource {
    client: Client,
    runtime: Handle,
}

impl ServerSource {
    pub(crate) fn new(client: Client, runtime: Handle) -> ServerSource {
        ServerSource { client, runtime }
    }
}

impl CompletionSource for ServerSource {
    fn keys(&self, prefix: &[u8]) -> Vec<Vec<u8>> {
        let scan = Scan {
            prefix: prefix.to_vec().into(),
            keys_only: true,
            limit: Some(MAX_KEYS),
            read: ReadOptions { stale: true, ..ReadOptions::default() },
            ..Scan::default()
        };
        let response = self.runtime.block_on(async {
            timeout(FETCH_TIMEOUT, self.client.scan_page(&scan, None, true)).await
        });
        let Ok(Ok(page)) = response else { return Vec::new() };
        page.items.into_iter().take(MAX_KEYS).map(|item| item.key.to_vec()).collect()
    }

    fn nodes(&self) -> Vec<String> {
        let response =
            self.runtime.block_on(async { timeout(FETCH_TIMEOUT, self.client.members()).await });
        let Ok(Ok(members)) = response else { return Vec::new() };
        members.servers.into_iter().map(|member| member.id).collect()
    }
}

/// The completer of the prompt.
pub(crate) struct Completions<K> {
    pub vocabulary: Vocabulary,
    pub source: K,
}

impl<K: CompletionSource> Completer for Completions<K> {
    fn complete(&mut self, line: &str, pos: usize) -> CompletionResult {
        CompletionResult::fresh(self.suggestions(&line[..pos]))
    }
}

/// The kind of the word that is being typed.
#[derive(Clone, Copy)]
enum WordKind {
    Command,
    Option(&'static Spec),
    Key,
    Prefix,
    Node,
    /// One of a fixed list of words.
    OneOf(&'static [&'static str]),
    /// A word that cannot be completed.
    Other,
}

impl<K: CompletionSource> Completions<K> {
    /// Returns the completions for `typed`, the line up to the cursor.
    fn suggestions(&self, typed: &str) -> Vec<Suggestion> {
        let mut words = spans(typed);
        let last = match words.pop_if(|span| span.end == typed.len()) {
            Some(span) => span,
            None => typed.len()..typed.len(),
        };
        let preceding_words: Vec<&str> = words.iter().map(|span| &typed[span.clone()]).collect();
        let word = &typed[last.clone()];
        match self.kind(&preceding_words, word) {
            WordKind::Command => {
                let matching = self.vocabulary.all().filter(|spec| spec.name.starts_with(word));
                matching.map(|spec| suggestion(spec.name, Some(spec.about), &last)).collect()
            }
            WordKind::Option(spec) => {
                let unused =
                    spec.options.iter().filter(|option| !preceding_words.contains(&option.name));
                let matching = unused.filter(|option| option.name.starts_with(word));
                let output = "--output";
                let mut suggestions: Vec<Suggestion> = matching
                    .map(|option| suggestion(option.name, Some(option.about), &last))
                    .collect();
                if output.starts_with(word)
                    && !preceding_words.contains(&output)
                    && !preceding_words.contains(&"-o")
                {
                    suggestions.push(suggestion(
                        output,
                        Some("output format: json, table or plain"),
                        &last,
                    ));
                }
                suggestions
            }
            WordKind::Key => self.keys(word, &last, true),
            WordKind::Prefix => self.keys(word, &last, false),
            WordKind::Node => {
                let nodes = self.source.nodes().into_iter().filter(|node| node.starts_with(word));
                nodes.map(|node| suggestion(&node, None, &last)).collect()
            }
            WordKind::OneOf(words) => {
                let matching = words.iter().filter(|candidate| candidate.starts_with(word));
                matching.map(|candidate| suggestion(candidate, None, &last)).collect()
            }
            WordKind::Other => Vec::new(),
        }
    }

    fn keys(&self, word: &str, at: &Range<usize>, is_full_key: bool) -> Vec<Suggestion> {
        let Some(typed) = parse_partial(word) else { return Vec::new() };
        let keys = self.source.keys(&typed.bytes).into_iter();
        keys.map(|key| {
            let suggested = suggestion(&quote(&key), None, at);
            // Append a space after a full key, but not after a prefix, which the user may want to extend.
            Suggestion { append_whitespace: is_full_key, ..suggested }
        })
        .collect()
    }

    fn kind(&self, preceding_words: &[&str], word: &str) -> WordKind {
        let Some((name, preceding_words)) = preceding_words.split_first() else {
            return WordKind::Command;
        };
        let Some(spec) = self.vocabulary.find(name) else { return WordKind::Other };
        match spec.name {
            "help" => return WordKind::Command,
            "txn" => return kind_in_txn(preceding_words),
            _ => {}
        }
        if let Some(previous) = preceding_words.last() {
            if matches!(*previous, "-o" | "--output") {
                return WordKind::OneOf(&output::NAMES);
            }
            let option = spec.options.iter().find(|option| option.name == *previous);
            match option.and_then(|option| option.value) {
                // As an option's value, `ID` is a lease ID rather than a node.
                Some("ID") => return WordKind::Other,
                Some(value) => return kind_of_placeholder(value),
                None => {}
            }
        }
        match word.starts_with('-') {
            true => WordKind::Option(spec),
            false => {
                next_placeholder(spec, preceding_words).map_or(WordKind::Other, kind_of_placeholder)
            }
        }
    }
}

/// Returns the placeholder in the usage string for the next argument after `preceding_words`.
fn next_placeholder(spec: &'static Spec, preceding_words: &[&str]) -> Option<&'static str> {
    let mut arguments = 0;
    let mut words = preceding_words.iter();
    while let Some(word) = words.next() {
        let is_option = word.starts_with('-') && word.len() > 1;
        let option = spec.options.iter().find(|option| option.name == *word);
        if option.is_some_and(|option| option.value.is_some()) || matches!(*word, "-o" | "--output")
        {
            words.next();
        } else if !is_option {
            arguments += 1;
        }
    }
    let usage = spec.usage.split('|').next().unwrap_or_default();
    usage.split_whitespace().nth(1 + arguments)
}

/// Returns the kind of word for a placeholder such as `KEY` or `[PREFIX]`.
fn kind_of_placeholder(word: &str) -> WordKind {
    match word.trim_matches(['[', ']', '…']) {
        "KEY" => WordKind::Key,
        "PREFIX" => WordKind::Prefix,
        "ID" => WordKind::Node,
        _ => WordKind::Other,
    }
}

fn kind_in_txn(preceding_words: &[&str]) -> WordKind {
    match preceding_words.last() {
        Some(&"then" | &"else") => WordKind::OneOf(&TXN_OPERATIONS),
        Some(&"if" | &"put" | &"get" | &"delete") => WordKind::Key,
        Some(&"scan" | &"--prefix") => WordKind::Prefix,
        _ => WordKind::OneOf(&TXN_WORDS),
    }
}

fn suggestion(value: &str, about: Option<&str>, at: &Range<usize>) -> Suggestion {
    Suggestion {
        value: value.to_owned(),
        description: about.map(str::to_owned),
        span: Span::new(at.start, at.end),
        append_whitespace: true,
        ..Suggestion::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::command_table::COMMANDS;

    struct FakeSource;

    impl CompletionSource for FakeSource {
        fn keys(&self, prefix: &[u8]) -> Vec<Vec<u8>> {
            let all = [&b"user/1"[..], b"user/2", b"two words", b"\xff"];
            all.into_iter().filter(|key| key.starts_with(prefix)).map(<[u8]>::to_vec).collect()
        }

        fn nodes(&self) -> Vec<String> {
            vec!["node1".to_owned(), "node2".to_owned()]
        }
    }

    fn suggestions(line: &str) -> Vec<String> {
        let completions = Completions { vocabulary: Vocabulary::default(), source: FakeSource };
        completions.suggestions(line).into_iter().map(|suggested| suggested.value).collect()
    }

    #[test]
    fn commands_and_their_options_are_offered() {
        assert_eq!(suggestions("st"), ["status", "standalone"]);
        assert_eq!(
            suggestions("help t"),
            ["touch", "ttl", "txn", "transfer", "token", "team", "top"]
        );
        assert_eq!(suggestions("get k --m"), ["--meta"]);
        assert_eq!(suggestions("ls --start a --o"), ["--output"]);
        assert_eq!(suggestions("get k -o j"), ["json"]);
        assert_eq!(suggestions("").len(), COMMANDS.len());
        assert!(!suggestions("ls --start a --").contains(&"--start".to_owned()));
        assert_eq!(suggestions("nothing k"), Vec::<String>::new());
    }

    #[test]
    fn keys_are_offered_for_key_arguments() {
        for line in [
            "get us",
            "get --stale us",
            "delete --prefix us",
            "scan us",
            "scan --limit 3 us",
            "diff 1 2 us",
            "watch --prefix us",
            "txn if us",
            "txn then put us",
            "get k --output json\tus",
        ] {
            let expected: &[&str] =
                if line.starts_with("get k") { &[] } else { &["user/1", "user/2"] };
            assert_eq!(suggestions(line), expected, "{line}");
        }
        assert_eq!(suggestions("put us va"), Vec::<String>::new());
        assert_eq!(suggestions("diff us"), Vec::<String>::new());
        assert_eq!(suggestions("remove "), ["node1", "node2"]);
    }

    #[test]
    fn offered_keys_are_quoted() {
        assert_eq!(suggestions("get tw"), ["\"two words\""]);
        assert_eq!(suggestions("get \"two w"), ["\"two words\""]);
        assert_eq!(suggestions(r"get \xff"), [r#""\xff""#]);
        assert_eq!(suggestions("get 'us"), ["user/1", "user/2"]);
    }

    #[test]
    fn txn_offers_keywords_and_operations() {
        assert_eq!(suggestions("txn "), TXN_WORDS);
        assert_eq!(suggestions("txn then "), TXN_OPERATIONS);
        assert_eq!(suggestions("txn if a exists th"), ["then"]);
    }
}
