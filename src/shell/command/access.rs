//! The words of who may do what.

use std::time::Duration;

use super::given::{Given, path_of};
use super::{Command, UsageError};
use crate::api::access::{Change, Role};
use crate::shell::files::FileArg;

type Read = Result<Command, UsageError>;

/// What to do about users, roles and tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    Login { user: Option<String>, password: Option<FileArg> },
    Logout,
    WhoAmI,
    AddUser { name: String, roles: Vec<String>, password: Option<FileArg> },
    SetRoles { name: String, roles: Vec<String> },
    SetPassword { name: String, password: Option<FileArg> },
    Users,
    Roles,
    Tokens,
    NewToken { user: String, ttl: Option<Duration> },
    Change(Change),
}

pub fn login(given: &mut Given) -> Read {
    let password = given.password();
    let user = if given.arguments.is_empty() { None } else { Some(given.text()?) };
    Ok(Command::Access(Access::Login { user, password }))
}

pub fn logout(_: &mut Given) -> Read {
    Ok(Command::Access(Access::Logout))
}

pub fn whoami(_: &mut Given) -> Read {
    Ok(Command::Access(Access::WhoAmI))
}

pub fn user(given: &mut Given) -> Read {
    let roles = given.roles()?;
    let access = match given.action()? {
        ("add", Some(name)) => {
            let roles = roles.unwrap_or_default();
            Access::AddUser { name, roles, password: given.password() }
        }
        ("roles", Some(name)) => {
            let unsaid =
                || given.bad("name all roles by --role; --role \"\" takes all away".to_owned());
            Access::SetRoles { name, roles: roles.ok_or_else(unsaid)? }
        }
        ("password", Some(name)) => Access::SetPassword { name, password: given.password() },
        ("rate", Some(name)) => {
            let unsaid = || given.bad("name it by --per-second; 0 takes the limit away".to_owned());
            let per_second = given.number("--per-second")?.ok_or_else(unsaid)?;
            Access::Change(Change::SetRate { name, per_second })
        }
        ("remove", Some(name)) => Access::Change(Change::RemoveUser { name }),
        ("list", None) => Access::Users,
        _ => return Err(given.unclear()),
    };
    Ok(Command::Access(access))
}

pub fn role(given: &mut Given) -> Read {
    let role = Role {
        read: given.list("--read")?.unwrap_or_default(),
        write: given.list("--write")?.unwrap_or_default(),
        monitor: given.flag("--monitor"),
        operate: given.flag("--operate"),
        backup: given.flag("--backup"),
        admin: given.flag("--admin"),
    };
    let access = match given.action()? {
        ("set", Some(name)) => Access::Change(Change::SetRole { name, role }),
        ("remove", Some(name)) => Access::Change(Change::RemoveRole { name }),
        ("list", None) => Access::Roles,
        _ => return Err(given.unclear()),
    };
    Ok(Command::Access(access))
}

pub fn token(given: &mut Given) -> Read {
    let access = match given.action()? {
        ("new", Some(user)) => Access::NewToken { user, ttl: given.duration("--ttl")? },
        ("remove", Some(id)) => Access::Change(Change::RemoveToken { id }),
        ("list", None) => Access::Tokens,
        _ => return Err(given.unclear()),
    };
    Ok(Command::Access(access))
}

/// The first words of these commands, and the options that each takes.
const ACTIONS: [(&str, &[&str]); 8] = [
    ("add", &["--admin", "--role", "--password-file"]),
    ("roles", &["--admin", "--role"]),
    ("password", &["--password-file"]),
    ("rate", &["--per-second"]),
    ("set", &["--read", "--write", "--monitor", "--operate", "--backup", "--admin"]),
    ("new", &["--ttl"]),
    ("remove", &[]),
    ("list", &[]),
];

impl Given {
    /// What is to be done, and to whom. An option of another action is refused: it would look as if a right had been changed.
    fn action(&mut self) -> Result<(&'static str, Option<String>), UsageError> {
        let subject = if self.arguments.len() == 2 { Some(self.text()?) } else { None };
        let given = self.text()?;
        let known = ACTIONS.into_iter().find(|(action, _)| *action == given);
        let (action, takes) = known.ok_or_else(|| self.unclear())?;
        match self.options.iter().find(|(option, _)| !takes.contains(option)) {
            Some((option, _)) => Err(self.bad(format!("{action} does not take {option}"))),
            None => Ok((action, subject)),
        }
    }

    fn unclear(&self) -> UsageError {
        self.bad("it is not clear what to do".to_owned())
    }

    fn password(&self) -> Option<FileArg> {
        self.value("--password-file").map(|path| match &path[..] {
            b"-" => FileArg::Standard,
            _ => FileArg::File(path_of(path)),
        })
    }

    /// The roles that are given; an empty text stands for none.
    fn roles(&self) -> Result<Option<Vec<String>>, UsageError> {
        let named = self.list("--role")?;
        let named = named.map(|roles| roles.into_iter().filter(|role| !role.is_empty()).collect());
        let admin = self.flag("--admin").then(|| vec!["admin".to_owned()]);
        Ok(match (named, admin) {
            (Some(named), Some(admin)) => Some([named, admin].concat()),
            (named, admin) => named.or(admin),
        })
    }

    /// The items of an option, with commas between. One that is empty would stand for all keys, so it has to be alone.
    fn list(&self, name: &str) -> Result<Option<Vec<String>>, UsageError> {
        let items = self.items(name);
        match items.as_deref() {
            Some(several @ [_, _, ..]) if several.iter().any(String::is_empty) => {
                Err(self.bad(format!("{name} {:?} has a comma too many", several.join(","))))
            }
            _ => Ok(items),
        }
    }
}
