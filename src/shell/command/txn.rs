//! The parser of the `txn` command.
//!
//! ```text
//! txn
//!   if seat/1 absent             comparisons: all must hold for `then`
//!   if user/7 version >= 2
//!   then put seat/1 user/7       also with --ttl 30s, --ttl keep or --lease ID
//!   then delete waiting/7        delete --prefix P, too
//!   then add free -1 --min 0     with the options of `add`
//!   else get seat/1              put, get, delete, scan PREFIX
//! commit
//! ```
//!
//! A transaction is one command: keywords separate the clauses, and line breaks are ordinary whitespace. It can
//! therefore also be typed on one line, or passed as the arguments of `conuresh`, in which case `commit` is optional. A
//! key that equals a keyword must be quoted.

use std::iter::Peekable;
use std::vec::IntoIter;

use super::super::spec::{self, Spec};
use super::args::CommandArgs;
use super::{Command, UsageError, parsers};
use crate::shell::lexer::{Word, escape};
use crate::text;
use crate::types::{
    Compare, ExtendedOp, ExtendedTxn, Key, KeyRange, Lifetime, MAX_TXN_RANGE_ITEMS, Operand,
    Relation, TxnOp,
};

const CLAUSES: [&[u8]; 4] = [b"if", b"then", b"else", b"commit"];

fn is_bare(word: &Word, text: &[u8]) -> bool {
    word.bare && word.bytes == text
}

fn is_help(word: &Word) -> bool {
    is_bare(word, b"--help") || is_bare(word, b"-h")
}

fn is_clause(word: &Word) -> bool {
    CLAUSES.iter().any(|clause| is_bare(word, clause))
}

/// Returns whether the words start a transaction that has no `commit` yet.
pub(crate) fn is_incomplete(words: &[Word]) -> bool {
    let begins = words.first().is_some_and(|word| is_bare(word, b"txn"));
    let wants_help = words.get(1).is_some_and(is_help);
    begins && !wants_help && !words.last().is_some_and(|word| is_bare(word, b"commit"))
}

/// Parses the words after `txn`.
pub(crate) fn parse(spec: &'static Spec, words: IntoIter<Word>) -> Result<Command, UsageError> {
    let mut parser = ClauseParser { spec, words: words.peekable() };
    let (mut compare, mut success, mut failure) = (Vec::new(), Vec::new(), Vec::new());
    while let Some(word) = parser.words.next() {
        match &word.bytes[..] {
            b"if" => compare.push(parser.comparison()?),
            b"then" => success.push(parser.operation()?),
            b"else" => failure.push(parser.operation()?),
            b"--help" | b"-h" => return Ok(Command::Help(Some(spec.name))),
            b"commit" if parser.words.peek().is_none() => break,
            other => {
                let other = escape(other);
                return Err(parser.usage_error(format!(
                    "unexpected {other:?}: a clause starts with if, then or else"
                )));
            }
        }
    }
    ExtendedTxn::new(compare, success, failure)
        .map(Command::Txn)
        .map_err(|error| parser.usage_error(error.to_string()))
}

struct ClauseParser {
    spec: &'static Spec,
    words: Peekable<IntoIter<Word>>,
}

impl ClauseParser {
    fn comparison(&mut self) -> Result<Compare, UsageError> {
        let key = self.key()?;
        let field = escape(&self.word("exists, absent, or a field to compare")?.bytes);
        let exists = |exists| (Relation::Equal, Operand::Exists(exists));
        let (is, to) = match field.as_str() {
            "exists" => exists(true),
            "absent" => exists(false),
            "value" => (self.relation()?, Operand::Value(self.word("a value")?.bytes.into())),
            "version" => (self.relation()?, Operand::Version(self.number()?)),
            "create_revision" => (self.relation()?, Operand::CreateRevision(self.number()?)),
            "mod_revision" => (self.relation()?, Operand::ModRevision(self.number()?)),
            _ => {
                return Err(self.usage_error(format!(
                    "unknown field {field:?}: expected exists, absent, value, version, create_revision or mod_revision"
                )));
            }
        };
        Ok(Compare { key, is, to })
    }

    fn operation(&mut self) -> Result<ExtendedOp, UsageError> {
        let name = escape(&self.word("put, add, get, delete or scan")?.bytes);
        let spec = spec::find(&name);
        let operation = match spec.map(|spec| spec.name) {
            Some("add") if let Some(spec) = spec => return self.add(spec),
            Some("put") => {
                let (key, value) = (self.key()?, self.word("a value")?.bytes.into());
                let Some(lifetime) = self.lifetime()? else {
                    return Ok(ExtendedOp::PutKeepingExpiry { key, value });
                };
                TxnOp::Put { key, value, lifetime }
            }
            Some("get") => TxnOp::Get { key: self.key()? },
            Some("delete") => {
                let range = match self.words.next_if(|word| is_bare(word, b"--prefix")) {
                    Some(_) => KeyRange::prefix(self.word("a prefix")?.bytes),
                    None => KeyRange::only(&self.key()?),
                };
                TxnOp::Delete { range }
            }
            Some("scan") => {
                let prefix = self.words.next_if(|word| !is_clause(word));
                let range = KeyRange::prefix(prefix.map(|word| word.bytes).unwrap_or_default());
                let limit = MAX_TXN_RANGE_ITEMS;
                TxnOp::Range { range, limit, reverse: false, keys_only: false }
            }
            _ => {
                return Err(self.usage_error(format!(
                    "unknown operation {name:?}: expected put, add, get, delete or scan"
                )));
            }
        };
        Ok(operation.into())
    }

    /// Parses the rest of a clause as the arguments of the command `add`.
    fn add(&mut self, spec: &'static Spec) -> Result<ExtendedOp, UsageError> {
        let mut args = CommandArgs { spec, arguments: Vec::new(), options: Vec::new() };
        // A request for help is left for the caller.
        let ends_clause = |word: &Word| is_clause(word) || is_help(word);
        args.parse(std::iter::from_fn(|| self.words.next_if(|word| !ends_clause(word))))?;
        let increment = parsers::pop_increment(&mut args)?;
        let key = Key::new(args.pop_key()?).map_err(|error| self.usage_error(error.to_string()))?;
        Ok(ExtendedOp::Add { key, increment })
    }

    fn key(&mut self) -> Result<Key, UsageError> {
        let word = self.word("a key")?;
        Key::new(word.bytes).map_err(|error| self.usage_error(error.to_string()))
    }

    fn relation(&mut self) -> Result<Relation, UsageError> {
        let word = escape(&self.word("an operator (= != < <= > >=)")?.bytes);
        let known = Relation::NAMES.iter().find(|(name, _)| *name == word);
        known.map(|(_, relation)| *relation).ok_or_else(|| {
            self.usage_error(format!("unknown operator {word:?}: expected one of = != < <= > >="))
        })
    }

    fn number(&mut self) -> Result<u64, UsageError> {
        let word = escape(&self.word("a number")?.bytes);
        word.parse().map_err(|_| {
            self.usage_error(format!("invalid number {word:?}: expected a non-negative integer"))
        })
    }

    /// Parses the optional `--ttl DURATION` or `--lease ID` after a put. Returns `None` for `--ttl keep`.
    fn lifetime(&mut self) -> Result<Option<Lifetime>, UsageError> {
        if self.words.next_if(|word| is_bare(word, b"--ttl")).is_some() {
            let word = escape(&self.word("a duration")?.bytes);
            return match text::duration(&word) {
                _ if word == "keep" => Ok(None),
                Ok(ttl) => Ok(Some(Lifetime::Ttl { ms: ttl.as_millis() as u64 })),
                Err(why) => Err(self.usage_error(format!("invalid duration {word:?}: {why}"))),
            };
        }
        if self.words.next_if(|word| is_bare(word, b"--lease")).is_some() {
            let word = escape(&self.word("a lease ID")?.bytes);
            let id = word.parse().map_err(|why| self.usage_error(format!("{word:?}: {why}")))?;
            return Ok(Some(Lifetime::Lease(id)));
        }
        Ok(Some(Lifetime::Unbounded))
    }

    fn word(&mut self, expected: &str) -> Result<Word, UsageError> {
        self.words.next().ok_or_else(|| self.usage_error(format!("{expected} is missing")))
    }

    fn usage_error(&self, problem: String) -> UsageError {
        UsageError::InvalidArguments { command: self.spec.name, problem, usage: self.spec.usage }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shell::lexer::split;

    fn read(line: &str) -> Result<Command, String> {
        let command = super::super::parse(split(line.as_bytes()).unwrap());
        command.map(|command| command.unwrap()).map_err(|why| why.to_string())
    }

    #[test]
    fn lines_and_one_line_are_the_same_transaction() {
        let lines = "txn\n if a value = \"x y\"\n if b absent\n then put a z --ttl 9s\n then scan\n else rm --prefix a\ncommit\n";
        let line = "txn if a value = \"x y\" if b absent then put a z --ttl 9s then scan else rm --prefix a";
        let key = |text: &'static str| Key::new(text).unwrap();
        let operand = |to, text| Compare { key: key(text), is: Relation::Equal, to };
        let (limit, reverse, keys_only) = (MAX_TXN_RANGE_ITEMS, false, false);
        let expected = crate::types::Txn::new(
            vec![operand(Operand::Value("x y".into()), "a"), operand(Operand::Exists(false), "b")],
            vec![
                TxnOp::Put {
                    key: key("a"),
                    value: "z".into(),
                    lifetime: Lifetime::Ttl { ms: 9_000 },
                },
                TxnOp::Range { range: KeyRange::default(), limit, reverse, keys_only },
            ],
            vec![TxnOp::Delete { range: KeyRange::prefix("a") }],
        );
        assert_eq!(
            read(lines),
            Ok(Command::Txn(ExtendedTxn::keeping_expiry(expected.unwrap(), [])))
        );
        assert_eq!(read(line), read(lines));
    }

    #[test]
    fn help_after_an_add_runs_nothing() {
        assert_eq!(read("txn then add a 1 --help commit"), Ok(Command::Help(Some("txn"))));
    }

    #[test]
    fn txn_is_incomplete_until_commit() {
        let is_incomplete = |line: &str| is_incomplete(&split(line.as_bytes()).unwrap());
        assert!(
            is_incomplete("txn")
                && is_incomplete("txn if a exists\n")
                && is_incomplete("txn then put a 'commit'")
        );
        assert!(
            !is_incomplete("txn then get a\ncommit")
                && !is_incomplete("get txn")
                && !is_incomplete("txn --help")
        );
    }

    #[test]
    fn invalid_txn_reports_cause() {
        for (line, why) in [
            ("txn get a", "unexpected \"get\": a clause starts with"),
            ("txn if a", "exists, absent, or a field to compare is missing"),
            ("txn if a size = 3", "unknown field \"size\": expected exists"),
            ("txn if a version == 3", "unknown operator \"==\": expected one of ="),
            ("txn if a version = x", "invalid number \"x\""),
            ("txn then put a", "a value is missing"),
            ("txn then get ''", "a key must not be empty"),
            ("txn then status", "unknown operation \"status\": expected put"),
            ("txn commit then get a", "unexpected \"commit\": a clause starts with"),
            ("txn then put a 1 then put a 2", "success[0] and success[1] both write key a"),
        ] {
            let message = read(line).unwrap_err();
            assert!(message.contains(why), "{line}: {message}");
        }
    }
}
