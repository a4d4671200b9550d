//! The access control commands: `login`, `user`, `role` and `token`.

use std::io::IsTerminal;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};

use super::columns::table;
use super::command::access::Access;
use super::exit::Failure;
use super::files::FileArg;
use super::lexer::quote;
use super::membership::needs_raft;
use super::output::{Output, for_terminal_or_script};
use super::run::{Mode, Session};
use super::{password, print, tokens};
use crate::api::access::{
    Access as AccessRules, Change, LoggedIn, Login, RangePermission, Role, Token, User,
};
use crate::client::Credentials;
use crate::config::password_file::first_line;
use crate::text::trimmed;
use crate::types::{hash_of, token_id};

impl Session {
    pub(super) async fn access(&mut self, access: Access) -> Result<(), Failure> {
        match access {
            Access::Login { user, password_file } => self.login(user, password_file).await,
            Access::Logout => self.logout().await,
            Access::WhoAmI => {
                let identity = self.client.who_am_i().await?;
                let text = || match &identity.user {
                    Some(user) => format!("{user}: {}\n", identity.roles.join(", ")),
                    None => for_terminal_or_script(
                        "authentication is disabled: every client has full access\n",
                        "nobody has to sign in: everybody may do everything\n",
                    )
                    .to_owned(),
                };
                self.print_result(text, || json!(identity))
            }
            Access::AddUser { name, roles, password_file } => {
                self.add_user(name, roles, password_file).await
            }
            Access::SetPassword { name, password_file, current_file } => {
                self.change_password(name, password_file, current_file).await
            }
            Access::SetRoles { name, roles } => {
                if !self.user_exists(&name).await? {
                    return Err(Failure::Extra(format!(
                        "user {name} does not exist; create it with `user add`"
                    )));
                }
                self.change(Change::SetUser { name, roles: Some(roles), password: None }).await?;
                self.print_message("OK")
            }
            Access::Change(change) => {
                self.change(change).await?;
                self.print_message("OK")
            }
            Access::Users => {
                let users = self.client.access().await?.users;
                let row = |user: &User| {
                    let rate = user.rate.map(|rate| format!("{rate}/s")).unwrap_or_default();
                    let roles =
                        Vec::from_iter(user.roles.iter().map(|role| role.replace(',', "\\,")));
                    vec![user.name.clone(), roles.join(","), rate]
                };
                let rows: Vec<Vec<String>> = users.iter().map(row).collect();
                self.print_result(|| table(&["USER", "ROLES", "RATE"], &rows), || json!(users))
            }
            Access::Roles => {
                let AccessRules { roles, ranges, .. } = self.client.access().await?;
                let rows: Vec<Vec<String>> = roles
                    .iter()
                    .map(|(name, role)| {
                        let role_ranges =
                            ranges.iter().filter(|permission| permission.role == *name);
                        vec![name.clone(), describe_permissions(role, role_ranges)]
                    })
                    .collect();
                self.print_result(
                    || table(&["ROLE", for_terminal_or_script("PERMISSIONS", "MAY")], &rows),
                    || json!(roles),
                )
            }
            Access::Tokens => {
                let tokens = self.client.access().await?.tokens;
                let row = |it: &Token| {
                    let [created, used] = [it.created_at_ms, it.last_used_at_ms]
                        .map(|ms| ms.map_or("-".to_owned(), format_expiry));
                    let (expires, label) = (format_expiry(it.expires_at_ms), it.label.clone());
                    vec![
                        it.id.clone(),
                        it.user.clone(),
                        expires,
                        created,
                        used,
                        label.unwrap_or_default(),
                    ]
                };
                let rows: Vec<Vec<String>> = tokens.iter().map(row).collect();
                let headings = ["TOKEN", "USER", "EXPIRES", "CREATED", "USED", "LABEL"];
                self.print_result(|| table(&headings, &rows), || json!(tokens))
            }
            Access::NewToken { user, ttl, label } => {
                let issued = self.new_token(&user, ttl, label).await?;
                self.print_token(&issued, json!(issued))
            }
        }
    }

    pub(super) async fn new_token(
        &self,
        user: &str,
        ttl: Option<Duration>,
        label: Option<String>,
    ) -> Result<LoggedIn, Failure> {
        let ttl = ttl.map(|ttl| format!("{}ms", ttl.as_millis()));
        Ok(self.client.login_with(&Login { user: Some(user.to_owned()), ttl, label }).await?)
    }

    /// Prints `document` as JSON, or else only the token, so that a script can capture it. Its ID is then a note.
    pub(super) fn print_token(&self, issued: &LoggedIn, document: Value) -> Result<(), Failure> {
        if self.output != Output::Json {
            let (id, expiry) = (&issued.token_id, format_expiry(issued.expires_at_ms));
            print::note(&format!("token ID {id}, expires {expiry}"));
        }
        self.print_result(|| format!("{}\n", issued.token), || document)
    }

    async fn change(&self, change: Change) -> Result<(), Failure> {
        Ok(self.client.change_access(&change).await?)
    }

    /// Adds a user. Adding the first user enables authentication, so the session then logs in as that user to remain
    /// usable.
    async fn add_user(
        &mut self,
        name: String,
        roles: Vec<String>,
        password_file: Option<FileArg>,
    ) -> Result<(), Failure> {
        let is_first = self.client.who_am_i().await?.user.is_none();
        if self.user_exists(&name).await? {
            let message = format!(
                "user {name} already exists; change it with `user password` or `user roles`"
            );
            return Err(Failure::Extra(message));
        }
        let password = self.obtain_password(&name, password_file)?;
        let text = Some(password.text.clone());
        self.change(Change::SetUser { name: name.clone(), roles: Some(roles), password: text })
            .await?;
        let notice = match is_first {
            false => None,
            true => Some(match self.log_in_with_password(&name, password.text.clone()).await {
                Ok(()) => format!("Authentication enabled. Logged in as \"{name}\"."),
                Err(why) => {
                    format!(
                        "Authentication enabled, but logging in failed: {why}. Run `login {}`.",
                        quote(name.as_bytes())
                    )
                }
            }),
        };
        self.print_password_result(&name, &password, notice)
    }

    /// Sets a user's password. Users who are not admins prove their current one.
    async fn change_password(
        &mut self,
        name: String,
        password_file: Option<FileArg>,
        current_file: Option<FileArg>,
    ) -> Result<(), Failure> {
        let is_own = self.client.who_am_i().await?.user.as_ref() == Some(&name);
        let password = self.obtain_password(&name, password_file)?;
        let text = Some(password.text.clone());
        let change = Change::SetUser { name: name.clone(), roles: None, password: text };
        match self.client.change_access(&change).await {
            Err(error) if is_own && error.is_code("forbidden") => {
                let current = self.current_password(&name, current_file)?;
                let credentials = Credentials::Password { user: name.clone(), password: current };
                self.client.clone().with_credentials(&credentials).change_access(&change).await?;
            }
            result => result?,
        }
        // The change revoked all of the user's tokens, including the current one.
        let logged_in = match is_own {
            true => self.log_in_with_password(&name, password.text.clone()).await,
            false => Ok(()),
        };
        self.print_password_result(&name, &password, None)?;
        logged_in
    }

    fn current_password(&self, name: &str, file: Option<FileArg>) -> Result<String, Failure> {
        if let Some(file) = file {
            return Ok(trimmed(&self.read_password_file(&file)?).to_owned());
        }
        let missing = "only an admin may set a password without the current one; type it at a terminal, or use \
                       --current-password-file";
        password::prompt_password(&format!("Current password for {name}: "))?
            .ok_or_else(|| Failure::Extra(missing.to_owned()))
    }

    async fn user_exists(&self, name: &str) -> Result<bool, Failure> {
        Ok(self.client.access().await?.users.iter().any(|user| user.name == name))
    }

    /// Revokes the token stored for these servers and deletes the local copy.
    async fn logout(&mut self) -> Result<(), Failure> {
        let servers = self.client.servers();
        if let Some(token) = tokens::load(&servers) {
            let remove = Change::RemoveToken { id: token_id(&hash_of(&token)) };
            let token_client = self.client.clone().with_credentials(&Credentials::Token(token));
            // The token may have expired already.
            if token_client.change_access(&remove).await.is_err_and(|error| needs_raft(&error)) {
                print::note(
                    "a KVS node cannot revoke one login: a copy of this token stays valid until it expires or the password changes",
                );
            }
        }
        tokens::save(&servers, None)?;
        self.client = self.client.clone().without_credentials();
        self.print_message("OK")
    }

    async fn login(
        &mut self,
        user: Option<String>,
        password_file: Option<FileArg>,
    ) -> Result<(), Failure> {
        let Some(user) = user else {
            // Without a user name, authenticate with the client certificate or the current token, and store the new
            // token that the server issues.
            let issued = self.client.login(None, None).await?;
            self.use_token(&issued.token)?;
            return self.print_message(&format!(
                "{} in as {}",
                for_terminal_or_script("logged", "signed"),
                issued.user
            ));
        };
        if let Some(file) = password_file {
            self.log_in_with_file(&user, &file).await?;
        } else {
            let missing = "no password given; type it at a terminal, or use --password-file";
            let password = password::prompt_password(&format!("Password for {user}: "))?;
            self.log_in_with_password(&user, password.ok_or(Failure::Extra(missing.into()))?)
                .await?;
        }
        self.print_message(&format!("{} in as {user}", for_terminal_or_script("logged", "signed")))
    }

    async fn log_in_with_file(&mut self, user: &str, file: &FileArg) -> Result<(), Failure> {
        let line = self.read_password_file(file)?;
        let password = trimmed(&line);
        match self.log_in_with_password(user, password.to_owned()).await {
            // `root_password_file` keeps the spaces around the password.
            Err(Failure::Client(error)) if error.is_code("unauthorized") && password != line => {
                self.log_in_with_password(user, line).await
            }
            result => result,
        }
    }

    /// Exchanges a password for a token, and stores the token.
    async fn log_in_with_password(&mut self, user: &str, password: String) -> Result<(), Failure> {
        let credentials = Credentials::Password { user: user.to_owned(), password };
        let issued = self.client.clone().with_credentials(&credentials).login(None, None).await?;
        self.use_token(&issued.token)
    }

    fn use_token(&mut self, token: &str) -> Result<(), Failure> {
        self.client = self.client.clone().with_credentials(&Credentials::Token(token.to_owned()));
        tokens::save(&self.client.servers(), Some(token))
    }

    #[allow(clippy::disallowed_methods, reason = "the user names the file")]
    fn read_password_file(&self, file: &FileArg) -> Result<String, Failure> {
        if matches!(file, FileArg::Stdio) && self.mode == Mode::Pipe {
            let (by, instead) = ("--password-file -", "give a file name");
            return Err(Failure::StdinTaken { by, instead });
        }
        let contents = match file {
            FileArg::Stdio => first_line(std::io::stdin().lock()),
            FileArg::File(path) => std::fs::File::open(path).and_then(first_line),
        };
        contents.map_err(|error| unreadable_password(file, error))
    }

    /// Reads a password from a file or the terminal, or else generates one.
    fn obtain_password(
        &self,
        name: &str,
        password_file: Option<FileArg>,
    ) -> Result<Password, Failure> {
        if let Some(file) = password_file {
            let text = trimmed(&self.read_password_file(&file)?).to_owned();
            return Ok(Password { text, is_generated: false });
        }
        if self.mode == Mode::OneShot {
            password::warn_about_piped_password();
        }
        let prompt = format!("Password for {name} (leave empty to generate one): ");
        let typed = if self.is_terminal && std::io::stdin().is_terminal() {
            password::prompt_new_password(&prompt)?
        } else {
            None
        };
        Ok(match typed {
            Some(text) => Password { text, is_generated: false },
            None => Password { text: format!("{:032x}", (self.random)()), is_generated: true },
        })
    }

    /// Prints the result, including the password if it was generated, followed by `notice`.
    fn print_password_result(
        &self,
        name: &str,
        password: &Password,
        notice: Option<String>,
    ) -> Result<(), Failure> {
        let generated = password.is_generated.then_some(&password.text);
        let text = || {
            let first =
                generated.map_or("OK".to_owned(), |it| format!("the password of {name} is {it}"));
            [Some(first), notice.clone()].into_iter().flatten().map(|line| line + "\n").collect()
        };
        self.print_result(
            text,
            || json!({ "user": name, "password": generated, "message": notice }),
        )
    }
}

fn unreadable_password(file: &FileArg, source: std::io::Error) -> Failure {
    Failure::Extra(format!("cannot read the password from {file}: {source}"))
}

struct Password {
    text: String,
    /// Whether the password was generated, so that the user does not know it yet.
    is_generated: bool,
}

/// Formats a time of a token in UTC. 0 is never.
fn format_expiry(expires_at_ms: u64) -> String {
    /// The start of the year 10000, which RFC 3339 cannot express.
    const YEAR_10000_MS: u64 = 253_402_300_800_000;
    if expires_at_ms == 0 || expires_at_ms >= YEAR_10000_MS {
        return "never".to_owned();
    }
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(expires_at_ms)).to_string()
}

fn describe_permissions<'a>(
    role: &Role,
    ranges: impl Iterator<Item = &'a RangePermission>,
) -> String {
    let format_bound = |text: &Option<String>, base64: &Option<String>| {
        text.as_ref().map(|text| text.escape_debug().to_string()).or_else(|| base64.clone())
    };
    let ranges = ranges.map(|permission| {
        let permission_name = match (permission.read, permission.write) {
            (true, true) => "read and write",
            (true, false) => "read",
            (false, _) => "write",
        };
        let start = format_bound(&permission.start, &permission.start_base64).unwrap_or_default();
        match format_bound(&permission.end, &permission.end_base64) {
            Some(end) if end == format!("{start}\\0") => format!("{permission_name} {start}"),
            Some(end) => format!("{permission_name} {start} to {end}"),
            None => {
                format!(
                    "{permission_name} {start} and all {}",
                    for_terminal_or_script("later keys", "behind it")
                )
            }
        }
    });
    let prefix_permissions = [("read", &role.read), ("write", &role.write)];
    let prefix_permissions =
        prefix_permissions.into_iter().flat_map(|(permission_name, prefixes)| {
            prefixes
                .iter()
                .map(move |prefix| format!("{permission_name} prefix {}", quote(prefix.as_bytes())))
        });
    let global_permissions = [
        ("monitor", role.monitor),
        ("operate", role.operate),
        ("backup", role.backup),
        ("admin", role.admin),
    ];
    let global_permissions = global_permissions
        .into_iter()
        .filter(|(_, is_granted)| *is_granted)
        .map(|(permission_name, _)| permission_name.to_owned());
    prefix_permissions.chain(ranges).chain(global_permissions).collect::<Vec<_>>().join(", ")
}
