//! Parsers of the access control commands.

use std::time::Duration;

use super::args::{CommandArgs, path_from_bytes};
use super::{Command, UsageError};
use crate::api::access::{Change, Role};
use crate::shell::files::FileArg;
use crate::shell::lexer::is_safe;

type ParseResult = Result<Command, UsageError>;

/// An operation on users, roles or tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    Login { user: Option<String>, password_file: Option<FileArg> },
    Logout,
    WhoAmI,
    AddUser { name: String, roles: Vec<String>, password_file: Option<FileArg> },
    SetRoles { name: String, roles: Vec<String> },
    SetPassword { name: String, password_file: Option<FileArg>, current_file: Option<FileArg> },
    Users,
    Roles,
    Tokens,
    NewToken { user: String, ttl: Option<Duration>, label: Option<String> },
    Change(Change),
}

pub(crate) fn login(args: &mut CommandArgs) -> ParseResult {
    let password_file = args.password_file();
    let user = if args.arguments.is_empty() { None } else { Some(args.pop_name()?) };
    Ok(Command::Access(Access::Login { user, password_file }))
}

pub(crate) fn logout(_: &mut CommandArgs) -> ParseResult {
    Ok(Command::Access(Access::Logout))
}

pub(crate) fn whoami(_: &mut CommandArgs) -> ParseResult {
    Ok(Command::Access(Access::WhoAmI))
}

pub(crate) fn user(args: &mut CommandArgs) -> ParseResult {
    let roles = args.roles()?;
    let access = match args.subcommand()? {
        ("add", Some(name)) => {
            let roles = roles.unwrap_or_default();
            Access::AddUser { name, roles, password_file: args.password_file() }
        }
        ("roles", Some(name)) => {
            let missing = || {
                args.usage_error(
                    "--role is missing: it replaces all of the user's roles, and --role \"\" removes them".to_owned(),
                )
            };
            Access::SetRoles { name, roles: roles.ok_or_else(missing)? }
        }
        ("password", Some(name)) => {
            let current_file = args.file_option("--current-password-file");
            Access::SetPassword { name, password_file: args.password_file(), current_file }
        }
        ("rate", Some(name)) => {
            let missing =
                || args.usage_error("--per-second is required; 0 removes the limit".to_owned());
            let per_second = args.number("--per-second")?.ok_or_else(missing)?;
            Access::Change(Change::SetRate { name, per_second })
        }
        ("remove", Some(name)) => Access::Change(Change::RemoveUser { name }),
        ("list", None) => Access::Users,
        _ => return Err(args.invalid_subcommand()),
    };
    Ok(Command::Access(access))
}

pub(crate) fn role(args: &mut CommandArgs) -> ParseResult {
    let role = Role {
        read: args.prefixes("--read")?,
        write: args.prefixes("--write")?,
        monitor: args.flag("--monitor"),
        operate: args.flag("--operate"),
        backup: args.flag("--backup"),
        admin: args.flag("--admin"),
    };
    let access = match args.subcommand()? {
        ("set", Some(name)) => Access::Change(Change::SetRole { name, role }),
        ("remove", Some(name)) => Access::Change(Change::RemoveRole { name }),
        ("list", None) => Access::Roles,
        _ => return Err(args.invalid_subcommand()),
    };
    Ok(Command::Access(access))
}

pub(crate) fn token(args: &mut CommandArgs) -> ParseResult {
    let access = match args.subcommand()? {
        ("new", Some(user)) => {
            let label = args.value("--label").map(|it| String::from_utf8_lossy(&it).into_owned());
            Access::NewToken { user, ttl: args.duration("--ttl")?, label }
        }
        ("remove", Some(id)) => Access::Change(Change::RemoveToken { id }),
        ("list", None) => Access::Tokens,
        _ => return Err(args.invalid_subcommand()),
    };
    Ok(Command::Access(access))
}

/// Splits a list of roles at commas. `\,` is a comma within a name.
fn split_roles(list: &str) -> Vec<String> {
    // No name contains a line feed.
    let protected = list.replace("\\,", "\n");
    let roles = protected.split(',').map(|role| role.replace('\n', ",").trim().to_owned());
    roles.filter(|role| !role.is_empty()).collect()
}

/// The subcommands, and the options that each accepts.
const SUBCOMMANDS: [(&str, &[&str]); 8] = [
    ("add", &["--admin", "--role", "--password-file"]),
    ("roles", &["--admin", "--role"]),
    ("password", &["--password-file", "--current-password-file"]),
    ("rate", &["--per-second"]),
    ("set", &["--read", "--write", "--monitor", "--operate", "--backup", "--admin"]),
    ("new", &["--ttl", "--label"]),
    ("remove", &[]),
    ("list", &[]),
];

impl CommandArgs {
    /// Returns the subcommand and its argument, such as a user name. An option that belongs to another subcommand is an
    /// error: if it were ignored, the user might believe that a permission had been changed.
    fn subcommand(&mut self) -> Result<(&'static str, Option<String>), UsageError> {
        let argument = if self.arguments.len() == 2 { Some(self.pop_name()?) } else { None };
        let subcommand_name = self.pop_text()?;
        let known = SUBCOMMANDS.into_iter().find(|(subcommand, _)| *subcommand == subcommand_name);
        let (subcommand, accepted) = known.ok_or_else(|| self.invalid_subcommand())?;
        match self.options.iter().find(|(option, _)| !accepted.contains(option)) {
            Some((option, _)) => {
                Err(self.usage_error(format!("{subcommand} does not accept {option}")))
            }
            None => Ok((subcommand, argument)),
        }
    }

    /// Returns the name of a user or a role. Backslashes stay as they are.
    pub(super) fn pop_name(&mut self) -> Result<String, UsageError> {
        self.pop_key()
            .map(|bytes| String::from_utf8_lossy(&bytes).replace(|it| !is_safe(it), "\u{fffd}"))
    }

    pub(super) fn invalid_subcommand(&self) -> UsageError {
        self.usage_error("unknown subcommand or wrong number of arguments".to_owned())
    }

    fn password_file(&self) -> Option<FileArg> {
        self.file_option("--password-file")
    }

    fn file_option(&self, name: &str) -> Option<FileArg> {
        self.value(name).map(|path| match &path[..] {
            b"-" => FileArg::Stdio,
            _ => FileArg::File(path_from_bytes(path)),
        })
    }

    /// Returns the roles given by `--role` and `--admin`, or `None` if neither is given. `--role ""` yields an empty
    /// list.
    fn roles(&self) -> Result<Option<Vec<String>>, UsageError> {
        self.list("--role")?;
        let named = self.value("--role").map(|list| split_roles(&String::from_utf8_lossy(&list)));
        let admin = self.flag("--admin").then(|| vec!["admin".to_owned()]);
        Ok(match (named, admin) {
            (Some(named), Some(admin)) => Some([named, admin].concat()),
            (named, admin) => named.or(admin),
        })
    }

    /// Returns the key prefixes of an option. A trailing `*` is refused: it would be stored literally and match no key.
    fn prefixes(&self, name: &str) -> Result<Vec<String>, UsageError> {
        let prefixes = self.list(name)?.unwrap_or_default();
        match prefixes.iter().find_map(|prefix| prefix.strip_suffix('*')) {
            Some(literal_prefix) => Err(self.usage_error(format!(
                "* is not a wildcard; {name} {literal_prefix:?} covers all keys with the prefix {literal_prefix:?}"
            ))),
            None => Ok(prefixes),
        }
    }

    /// Splits an option's value at commas. An empty item is refused unless it is the only one: as a prefix it would
    /// match all keys, and is probably a stray comma.
    fn list(&self, name: &str) -> Result<Option<Vec<String>>, UsageError> {
        let items = self.items(name);
        match items.as_deref() {
            Some(several @ [_, _, ..]) if several.iter().any(String::is_empty) => Err(self
                .usage_error(format!(
                    "{name} {:?} contains an empty item; remove the extra comma",
                    several.join(",")
                ))),
            _ => Ok(items),
        }
    }
}
