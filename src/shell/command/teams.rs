//! Parsers of `quota` and `team`.

use std::time::Duration;

use super::args::CommandArgs;
use super::{Command, UsageError};
use crate::client::{ELECTION_PREFIX, LOCK_PREFIX};
use crate::config::parse_size;
use crate::shell::lexer::{escape, quote};
use crate::types::{ACCOUNT_NAME_RULE, ADMIN, ANONYMOUS, ROOT, is_account_name};

/// An operation on quotas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuotaCommand {
    Set { prefix: Vec<u8>, limits: NewLimits },
    Remove { prefix: Vec<u8> },
    List,
}

/// The changes to the two limits of a quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewLimits {
    pub bytes: NewLimit,
    pub keys: NewLimit,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NewLimit {
    #[default]
    Unchanged,
    Unlimited,
    AtMost(u64),
}

impl NewLimit {
    /// Returns the limit that follows `current`.
    pub(crate) fn replacing(self, current: Option<u64>) -> Option<u64> {
        match self {
            NewLimit::Unchanged => current,
            NewLimit::Unlimited => None,
            NewLimit::AtMost(limit) => Some(limit),
        }
    }
}

/// The options of `team add`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Team {
    pub name: String,
    pub limits: NewLimits,
    pub per_second: Option<u32>,
    pub token_ttl: Option<Duration>,
}

pub(crate) fn quota(args: &mut CommandArgs) -> Result<Command, UsageError> {
    let limits = args.limits()?;
    let prefix = if args.arguments.len() == 2 { args.arguments.pop() } else { None };
    let command = match (&*args.pop_text()?, prefix.map(|word| word.bytes)) {
        ("set", Some(prefix)) if prefix.ends_with(b"*") => {
            let literal = quote(&prefix[..prefix.len() - 1]);
            let problem =
                format!("* is not a wildcard; {literal} covers all keys with that prefix");
            return Err(args.usage_error(problem));
        }
        ("set", Some(_)) if args.options.is_empty() => {
            return Err(args.usage_error("give --bytes, --keys or both".to_owned()));
        }
        ("set", Some(prefix)) => QuotaCommand::Set { prefix, limits },
        (subcommand @ ("remove" | "list"), _) if let Some((option, _)) = args.options.first() => {
            return Err(args.usage_error(format!("{subcommand} does not accept {option}")));
        }
        ("remove", Some(prefix)) => QuotaCommand::Remove { prefix },
        ("list", None) => QuotaCommand::List,
        _ => return Err(args.invalid_subcommand()),
    };
    Ok(Command::Quota(command))
}

pub(crate) fn team(args: &mut CommandArgs) -> Result<Command, UsageError> {
    let name = args.pop_name()?;
    if args.pop_text()? != "add" {
        return Err(args.invalid_subcommand());
    }
    // A team of such a name would have the locks of all teams, or the keys of another one.
    let is_shared_prefix = [LOCK_PREFIX, ELECTION_PREFIX].contains(&&*format!("{name}/"));
    if is_shared_prefix || [ADMIN, ROOT, ANONYMOUS].contains(&&*name) {
        return Err(args.usage_error(format!("the name {name} is reserved; choose another")));
    }
    if name.contains('/') || !is_account_name(&name) {
        return Err(args.usage_error(format!("NAME has no slash, and is {ACCOUNT_NAME_RULE}")));
    }
    Ok(Command::AddTeam(Team {
        name,
        limits: args.limits()?,
        per_second: args.number("--per-second")?,
        token_ttl: args.duration("--ttl")?,
    }))
}

impl CommandArgs {
    fn limits(&self) -> Result<NewLimits, UsageError> {
        let bytes = |text: &str| parse_size(text).ok().flatten();
        Ok(NewLimits {
            bytes: self.limit("--bytes", bytes, "a size such as 500MiB")?,
            keys: self.limit("--keys", |text| text.parse().ok(), "a number such as 100000")?,
        })
    }

    fn limit(
        &self,
        option: &str,
        parse: impl Fn(&str) -> Option<u64>,
        expected: &str,
    ) -> Result<NewLimit, UsageError> {
        let Some(text) = self.value(option).map(|value| escape(&value)) else {
            return Ok(NewLimit::Unchanged);
        };
        match parse(&text) {
            _ if text == "none" => Ok(NewLimit::Unlimited),
            Some(limit @ 1..) => Ok(NewLimit::AtMost(limit)),
            _ => Err(self.usage_error(format!(
                "invalid value {text:?} for {option}: expected {expected}, or `none` for no limit"
            ))),
        }
    }
}
