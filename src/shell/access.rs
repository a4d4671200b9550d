//! `login`, `user`, `role`, `token`: who may do what.

use std::io::IsTerminal;

use serde_json::json;

use super::columns::table;
use super::command::access::Access;
use super::exit::Failure;
use super::files::{FileArg, InFile};
use super::run::Session;
use super::{secret, tokens};
use crate::api::access::{Access as Listed, Change, RangeRight, Role, User};
use crate::client::Credentials;
use crate::text;
use crate::types::{hash_of, token_id};

impl Session {
    pub(super) async fn access(&mut self, access: Access) -> Result<(), Failure> {
        match access {
            Access::Login { user, password } => self.login(user, password).await,
            Access::Logout => self.logout().await,
            Access::WhoAmI => {
                let me = self.client.who_am_i().await?;
                let text = || match &me.user {
                    Some(user) => format!("{user}: {}\n", me.roles.join(", ")),
                    None => "nobody has to sign in: everybody may do everything\n".to_owned(),
                };
                self.answer(text, || json!(me))
            }
            Access::AddUser { name, roles, password } => self.add_user(name, roles, password).await,
            Access::SetPassword { name, password } => {
                let is_own = self.client.who_am_i().await?.user.as_ref() == Some(&name);
                let password = self.set_password(&name, None, password).await?;
                // It has ended all tokens, the present one too.
                let signed = match is_own {
                    true => self.sign_in(&name, password.text.clone()).await,
                    false => Ok(()),
                };
                self.tell_password(&name, &password, None)?;
                signed
            }
            Access::SetRoles { name, roles } => {
                if !self.is_user(&name).await? {
                    return Err(Failure::Extra(format!(
                        "there is no user {name}: `user add` makes one"
                    )));
                }
                self.change(Change::SetUser { name, roles: Some(roles), password: None }).await?;
                self.say("OK")
            }
            Access::Change(change) => {
                self.change(change).await?;
                self.say("OK")
            }
            Access::Users => {
                let users = self.client.access().await?.users;
                let row = |user: &User| {
                    let rate = user.rate.map(|rate| format!("{rate}/s")).unwrap_or_default();
                    vec![user.name.clone(), user.roles.join(","), rate]
                };
                let rows: Vec<Vec<String>> = users.iter().map(row).collect();
                self.answer(|| table(&["USER", "ROLES", "RATE"], &rows), || json!(users))
            }
            Access::Roles => {
                let Listed { roles, ranges, .. } = self.client.access().await?;
                let rows: Vec<Vec<String>> = roles
                    .iter()
                    .map(|(name, role)| {
                        let own = ranges.iter().filter(|right| right.role == *name);
                        vec![name.clone(), summary(role, own)]
                    })
                    .collect();
                self.answer(|| table(&["ROLE", "MAY"], &rows), || json!(roles))
            }
            Access::Tokens => {
                let tokens = self.client.access().await?.tokens;
                let rows: Vec<Vec<String>> =
                    tokens.iter().map(|it| vec![it.id.clone(), it.user.clone()]).collect();
                self.answer(|| table(&["TOKEN", "USER"], &rows), || json!(tokens))
            }
            Access::NewToken { user, ttl } => {
                let made = self.client.login(Some(&user), ttl).await?;
                self.answer(|| format!("{}\n", made.token), || json!(made))
            }
        }
    }

    async fn change(&self, change: Change) -> Result<(), Failure> {
        Ok(self.client.change_access(&change).await?)
    }

    /// The first user is signed in at once: without that, nobody could go on here.
    async fn add_user(
        &mut self,
        name: String,
        roles: Vec<String>,
        given: Option<FileArg>,
    ) -> Result<(), Failure> {
        let is_first = self.client.who_am_i().await?.user.is_none();
        if self.is_user(&name).await? {
            let why =
                format!("there is a user {name}: `user password` and `user roles` change one");
            return Err(Failure::Extra(why));
        }
        let password = self.set_password(&name, Some(roles), given).await?;
        let more = match is_first {
            false => None,
            true => Some(match self.sign_in(&name, password.text.clone()).await {
                Ok(()) => format!("from now on everybody signs in, and you are {name} here"),
                Err(why) => {
                    format!("from now on everybody signs in, and you by `login {name}`: {why}")
                }
            }),
        };
        self.tell_password(&name, &password, more)
    }

    /// Gives a user a password, and roles if some are named.
    async fn set_password(
        &self,
        name: &str,
        roles: Option<Vec<String>>,
        given: Option<FileArg>,
    ) -> Result<Password, Failure> {
        let password = self.password(name, given)?;
        let (name, text) = (name.to_owned(), Some(password.text.clone()));
        self.change(Change::SetUser { name, roles, password: text }).await?;
        Ok(password)
    }

    async fn is_user(&self, name: &str) -> Result<bool, Failure> {
        Ok(self.client.access().await?.users.iter().any(|user| user.name == name))
    }

    /// Ends the token that was kept for these servers, and forgets it.
    async fn logout(&mut self) -> Result<(), Failure> {
        let servers = self.client.servers();
        if let Some(token) = tokens::kept(&servers) {
            let remove = Change::RemoveToken { id: token_id(&hash_of(&token)) };
            let own = self.client.clone().signed_in(&Credentials::Token(token));
            // It may have ended by itself.
            let _ = own.change_access(&remove).await;
        }
        tokens::keep(&servers, None)?;
        self.client = self.client.clone().signed_out();
        self.say("OK")
    }

    async fn login(&mut self, user: Option<String>, given: Option<FileArg>) -> Result<(), Failure> {
        let Some(user) = user else {
            // By a certificate, or by a token that is to be replaced.
            let made = self.client.login(None, None).await?;
            self.keep(&made.token)?;
            return self.say(&format!("signed in as {}", made.user));
        };
        let password = match given {
            Some(place) => read(&place)?,
            None => secret::ask(&format!("password of {user}: "))?.ok_or_else(|| {
                Failure::Extra("no password was given; name a file by --password-file".to_owned())
            })?,
        };
        self.sign_in(&user, password).await?;
        self.say(&format!("signed in as {user}"))
    }

    /// Gets a token for a password, and keeps it.
    async fn sign_in(&mut self, user: &str, password: String) -> Result<(), Failure> {
        let by = Credentials::Password { user: user.to_owned(), password };
        let made = self.client.clone().signed_in(&by).login(None, None).await?;
        self.keep(&made.token)
    }

    fn keep(&mut self, token: &str) -> Result<(), Failure> {
        self.client = self.client.clone().signed_in(&Credentials::Token(token.to_owned()));
        tokens::keep(&self.client.servers(), Some(token))
    }

    /// The password in a file, or one that is typed, or made.
    fn password(&self, name: &str, given: Option<FileArg>) -> Result<Password, Failure> {
        if let Some(place) = given {
            return Ok(Password { text: read(&place)?, is_made: false });
        }
        let question = format!("password of {name} (Enter for one that is made): ");
        let typed = if self.terminal && std::io::stdin().is_terminal() {
            secret::ask_new(&question)?
        } else {
            None
        };
        Ok(match typed {
            Some(text) => Password { text, is_made: false },
            None => Password { text: format!("{:032x}", (self.random)()), is_made: true },
        })
    }

    /// Tells a password that nobody knows yet, and what else there is to say.
    fn tell_password(
        &self,
        name: &str,
        password: &Password,
        more: Option<String>,
    ) -> Result<(), Failure> {
        let made = password.is_made.then_some(&password.text);
        let text = || {
            let first =
                made.map_or("OK".to_owned(), |it| format!("the password of {name} is {it}"));
            [Some(first), more.clone()].into_iter().flatten().map(|line| line + "\n").collect()
        };
        self.answer(text, || json!({ "user": name, "password": made, "message": more }))
    }
}

struct Password {
    text: String,
    /// Nobody knows it yet.
    is_made: bool,
}

/// The first line of a file, without what stands around it.
fn read(place: &FileArg) -> Result<String, Failure> {
    let line = InFile::open(place)?.read_line()?.unwrap_or_default();
    Ok(text::trimmed(&String::from_utf8_lossy(&line)).to_owned())
}

fn summary<'a>(role: &Role, ranges: impl Iterator<Item = &'a RangeRight>) -> String {
    let bound = |text: &Option<String>, base64: &Option<String>| {
        text.as_ref().map(|text| text.escape_debug().to_string()).or_else(|| base64.clone())
    };
    let ranges = ranges.map(|right| {
        let what = match (right.read, right.write) {
            (true, true) => "read and write",
            (true, false) => "read",
            (false, _) => "write",
        };
        let start = bound(&right.start, &right.start_base64).unwrap_or_default();
        match bound(&right.end, &right.end_base64) {
            Some(end) if end == format!("{start}\\0") => format!("{what} {start}"),
            Some(end) => format!("{what} {start} to {end}"),
            None => format!("{what} {start} and all behind it"),
        }
    });
    let keys = [("read", &role.read), ("write", &role.write)];
    let keys = keys.into_iter().flat_map(|(what, prefixes)| {
        prefixes.iter().map(move |prefix| format!("{what} {prefix}*"))
    });
    let others = [
        ("monitor", role.monitor),
        ("operate", role.operate),
        ("backup", role.backup),
        ("admin", role.admin),
    ];
    let others = others.into_iter().filter(|(_, may)| *may).map(|(what, _)| what.to_owned());
    keys.chain(ranges).chain(others).collect::<Vec<_>>().join(", ")
}
