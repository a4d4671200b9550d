//! Parsers of the lease, lock and election commands, and of the lifetime options of `put`.

use std::time::Duration;
use std::vec::IntoIter;

use super::super::spec::Spec;
use super::args::CommandArgs;
use super::{Command, UsageError};
use crate::shell::lexer::{Word, escape};
use crate::text;
use crate::types::{LeaseId, Lifetime};

/// Default time for which a lock or leadership is kept after its holder stops responding.
const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// An operation on leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lease {
    Grant(Duration),
    KeepAlive(LeaseId),
    Revoke(LeaseId),
    Show(LeaseId),
    List,
}

/// Parses the words after `lock`. Options precede the lock's name; the words after the name are the program and its
/// arguments.
pub(crate) fn parse_lock(
    spec: &'static Spec,
    mut words: IntoIter<Word>,
) -> Result<Command, UsageError> {
    let mut args = CommandArgs { spec, arguments: Vec::new(), options: Vec::new() };
    let name = loop {
        let Some(word) = words.next() else {
            return Err(args.usage_error("a name is missing".to_owned()));
        };
        match &word.bytes[..] {
            b"--help" | b"-h" if word.bare => return Ok(Command::Help(Some(spec.name))),
            b"--" if word.bare => {
                break words
                    .next()
                    .ok_or_else(|| args.usage_error("a name is missing".to_owned()))?;
            }
            option if word.bare && option.starts_with(b"-") => {
                args.parse_option(option, &mut words)?
            }
            _ => break word,
        }
    };
    let mut words = words.peekable();
    // Accept a `--` before the program, as other tools do.
    words.next_if(|word| word.bare && word.bytes == b"--");
    let program: Vec<Vec<u8>> = words.map(|word| word.bytes).collect();
    if program.is_empty() {
        return Err(args.usage_error("a program to run is missing".to_owned()));
    }
    Ok(Command::Lock { name: name.bytes, ttl: args.ttl()?, program, waits: !args.flag("--try") })
}

impl CommandArgs {
    /// Parses the lifetime of a put from `--ttl` or `--lease`. Returns `None` for `--ttl keep`.
    pub(super) fn lifetime(&self) -> Result<Option<Lifetime>, UsageError> {
        match (self.value("--ttl").as_deref(), self.value("--lease")) {
            (None, None) => Ok(Some(Lifetime::Unbounded)),
            (Some(b"keep"), None) => Ok(None),
            (Some(_), None) => {
                Ok(self.duration("--ttl")?.map(|ttl| Lifetime::Ttl { ms: ttl.as_millis() as u64 }))
            }
            (None, Some(id)) => Ok(Some(Lifetime::Lease(self.lease_id(&id)?))),
            (Some(_), Some(_)) => {
                Err(self.usage_error("--ttl and --lease are mutually exclusive".to_owned()))
            }
        }
    }

    pub(super) fn lease(&mut self) -> Result<Lease, UsageError> {
        let argument = if self.arguments.len() == 2 { self.arguments.pop() } else { None };
        let action = self.pop_text()?;
        let missing = || self.usage_error(format!("lease {action} requires an argument"));
        let id = |word: Option<Word>| self.lease_id(&word.ok_or_else(missing)?.bytes);
        Ok(match action.as_str() {
            "grant" => {
                let text = escape(&argument.ok_or_else(missing)?.bytes);
                let ttl = text::duration(&text);
                Lease::Grant(
                    ttl.map_err(|why| {
                        self.usage_error(format!("invalid duration {text:?}: {why}"))
                    })?,
                )
            }
            "keepalive" => Lease::KeepAlive(id(argument)?),
            "revoke" => Lease::Revoke(id(argument)?),
            "show" => Lease::Show(id(argument)?),
            "list" if argument.is_none() => Lease::List,
            "list" => return Err(self.usage_error("lease list takes no arguments".to_owned())),
            other => {
                return Err(self.usage_error(format!(
                    "unknown subcommand {other:?}: expected grant, keepalive, revoke, show or list"
                )));
            }
        })
    }

    pub(super) fn elect(&mut self) -> Result<Command, UsageError> {
        let value = if self.arguments.len() == 2 { self.arguments.pop() } else { None };
        match (self.flag("--observe"), value) {
            (true, None) => Ok(Command::Observe { name: self.pop_key()? }),
            (true, Some(_)) => {
                Err(self.usage_error("--observe does not accept a VALUE".to_owned()))
            }
            (false, value) => {
                let value = value.map(|word| word.bytes).unwrap_or_default();
                Ok(Command::Campaign { ttl: self.ttl()?, name: self.pop_key()?, value })
            }
        }
    }

    fn ttl(&self) -> Result<Duration, UsageError> {
        Ok(self.duration("--ttl")?.unwrap_or(DEFAULT_TTL))
    }

    fn lease_id(&self, id: &[u8]) -> Result<LeaseId, UsageError> {
        let id = escape(id);
        id.parse().map_err(|why| self.usage_error(format!("{id:?}: {why}")))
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
    fn words_after_lock_name_belong_to_program() {
        let lock = |ttl, program: &[&[u8]]| {
            let program = program.iter().map(|word| word.to_vec()).collect();
            Ok(Command::Lock {
                name: b"n".to_vec(),
                ttl: Duration::from_secs(ttl),
                program,
                waits: true,
            })
        };
        assert_eq!(read("lock n ls"), lock(10, &[b"ls"]));
        assert_eq!(
            read("lock n ls --ttl 3s --help -"),
            lock(10, &[b"ls", b"--ttl", b"3s", b"--help", b"-"])
        );
        assert_eq!(read("lock --ttl 3s n -- ls -- -l"), lock(3, &[b"ls", b"--", b"-l"]));
        assert_eq!(read("lock --ttl=3s -- n ls"), lock(3, &[b"ls"]));
        assert_eq!(read("lock --help"), Ok(Command::Help(Some("lock"))));
        for (line, why) in [
            ("lock", "a name is missing"),
            ("lock n", "a program to run is missing"),
            ("lock n --", "a program to run is missing"),
            ("lock --wait n ls", "unknown option --wait"),
            ("lock --ttl soon n ls", "invalid duration"),
        ] {
            let message = read(line).unwrap_err();
            assert!(message.contains(why), "{line}: {message}");
        }
    }

    #[test]
    fn lease_commands_parse_hex_ids() {
        let id: LeaseId = "6c2b54f1f5e20b1d".parse().unwrap();
        assert_eq!(read("lease revoke 6C2B54F1F5E20B1D"), Ok(Command::Lease(Lease::Revoke(id))));
        assert_eq!(read("lease list"), Ok(Command::Lease(Lease::List)));
        let ttl = Duration::from_secs(90);
        assert_eq!(read("lease grant '1m 30s'"), Ok(Command::Lease(Lease::Grant(ttl))));
        let put = read("put k v --lease 6c2b54f1f5e20b1d");
        std::assert_matches!(put, Ok(Command::Put { lifetime: Some(Lifetime::Lease(lease)), .. }) if lease == id);
        for (line, why) in [
            ("lease", "an argument is missing"),
            ("lease grant", "requires an argument"),
            ("lease show xyz", "hexadecimal"),
            ("lease list 6c", "takes no arguments"),
            ("lease renew 6c", "unknown subcommand \"renew\": expected grant"),
            ("put k v --lease 6c --ttl 3s", "mutually exclusive"),
            ("elect --observe n v", "does not accept a VALUE"),
        ] {
            let message = read(line).unwrap_err();
            assert!(message.contains(why), "{line}: {message}");
        }
    }
}
