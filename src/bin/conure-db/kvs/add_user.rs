//! `conure-db kvs add-user`: adds an entry to a users file, and keeps its other lines and comments.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use conure_base::config::kvs::users;
use conure_base::config::password_file::first_line;
use conure_shell::shell;
use conure_storage::text;
use conuredb::frontend::{MIN_PASSWORD_CHARS, hash_password};
use conuredb::types::{ACCOUNT_NAME_RULE, ADMIN, Access, hash_of, is_account_name};
use serde_json::json;

use super::users_file;

/// Add a user to a users file, which is created if it is missing
///
/// The password is read from --password-file or the terminal. Otherwise one is generated and printed. Running nodes
/// reread the file within a second; copy it to all members.
#[derive(clap::Args)]
pub struct Args {
    /// Name of the user
    name: String,

    /// The users file
    #[arg(long, value_name = "PATH", env = "CONURE_USERS_FILE")]
    users_file: PathBuf,

    /// Roles of the user, which the file defines
    #[arg(long, visible_alias = "roles", value_name = "ROLE,…", value_delimiter = ',', required_unless_present_any = ["admin", "replace"])]
    role: Vec<String>,

    /// Give the user the built-in role admin
    #[arg(long)]
    admin: bool,

    /// File whose first line is the password; - for standard input
    #[arg(long, value_name = "PATH")]
    password_file: Option<PathBuf>,

    /// Create and print a token that does not expire, instead of a password
    #[arg(long, conflicts_with = "password_file")]
    token: bool,

    /// Replace all credentials of an existing user; its rate limit is kept, and its roles unless others are given
    #[arg(long)]
    replace: bool,
}

/// A new password or token.
struct Credential {
    /// The line of the user's entry.
    line: String,
    /// The secret, if the operator does not know it yet.
    generated: Option<String>,
}

pub fn run(args: &Args) -> Result<(), String> {
    let name = &args.name;
    if !is_account_name(name) {
        return Err(format!("invalid user name {name:?}: use {ACCOUNT_NAME_RULE}"));
    }
    let credential = credential(args)?;
    let failed = |error: io::Error| format!("cannot write {}: {error}", args.users_file.display());
    let path =
        fs::canonicalize(&args.users_file).or_else(|_| std::path::absolute(&args.users_file));
    let path = path.map_err(failed)?;
    let directory = path.parent().unwrap_or(&path);
    // The file itself is replaced, so concurrent commands lock its directory.
    let lock = File::open(directory).map_err(failed)?;
    lock.lock().map_err(failed)?;

    let text = if path.exists() { users_file::read(&path)? } else { String::new() };
    let before =
        users::parse_draft(&text).map_err(|problem| users_file::invalid(&path, &problem))?;
    let fields = fields(args, &before, credential.line).inspect_err(|_| {
        users::misread_names(&text).iter().for_each(|warning| eprintln!("warning: {warning}"));
    })?;
    let edited = with_entry(&text, name, &fields);
    let is_intended = |after: &Access| {
        after.users.contains_key(name) && without(after.clone(), name) == without(before, name)
    };
    let Some(after) = users::parse(&edited).ok().filter(is_intended) else {
        let layout =
            "write `users:` on a line of its own, and each user on an indented line below it";
        let cause = users::misread_names(&text).into_iter().next().unwrap_or(layout.into());
        return Err(format!("cannot edit {}: {cause}", path.display()));
    };
    // The nodes may identify users by their certificates.
    for warning in users::warnings(&edited, &after, true) {
        eprintln!("warning: {}: {warning}", path.display());
    }
    replace_file(&path, directory, &edited).and_then(|()| lock.sync_all()).map_err(failed)?;
    eprintln!("wrote user {name} to {}; copy that file to all members", path.display());
    if let Some(secret) = credential.generated {
        eprintln!(
            "the {} of {name}, which cannot be shown again:",
            if args.token { "token" } else { "password" }
        );
        println!("{secret}");
    }
    Ok(())
}

fn credential(args: &Args) -> Result<Credential, String> {
    let random = || format!("{:032x}", rand::random::<u128>());
    if args.token {
        let token = format!("conure_{}{}", random(), random());
        let hash = data_encoding::HEXLOWER.encode(&hash_of(&token));
        return Ok(Credential {
            line: format!("token_hashes: [{hash:?}]"),
            generated: Some(token),
        });
    }
    let given = match &args.password_file {
        Some(path) => Some(read_password(path)?),
        None => {
            shell::warn_about_piped_password();
            let prompt = format!("Password for {} (leave empty to generate one): ", args.name);
            shell::prompt_new_password(&prompt).map_err(|error| error.to_string())?
        }
    };
    let password = given.clone().unwrap_or_else(random);
    if password.chars().count() < MIN_PASSWORD_CHARS {
        return Err(format!("the password must be at least {MIN_PASSWORD_CHARS} characters long"));
    }
    let hash = hash_password(&password, rand::random())?;
    Ok(Credential {
        line: format!("password_hash: {hash:?}"),
        generated: given.is_none().then_some(password),
    })
}

fn read_password(path: &Path) -> Result<String, String> {
    let line = if path == Path::new("-") {
        first_line(io::stdin().lock())
    } else {
        std::fs::File::open(path).and_then(first_line)
    };
    line.map(|line| conure_storage::text::trimmed(&line).to_owned())
        .map_err(|error| format!("cannot read the password from {}: {error}", path.display()))
}

/// Returns the lines of the user's entry.
fn fields(args: &Args, rules: &Access, credential: String) -> Result<Vec<String>, String> {
    let (name, existing) = (&args.name, rules.users.get(&args.name));
    if existing.is_some() && !args.replace {
        return Err(format!("user {name} already exists; --replace gives it new credentials"));
    }
    if let Some(role) = args.role.iter().find(|it| *it != ADMIN && !rules.roles.contains_key(*it)) {
        return Err(format!(
            "role {role:?} does not exist; define it under `roles` in the file, or use --admin"
        ));
    }
    let mut roles = args.role.clone();
    roles.extend(args.admin.then(|| ADMIN.to_owned()));
    if roles.is_empty() {
        roles = existing
            .ok_or(format!("user {name} does not exist; give --role or --admin"))?
            .roles
            .clone();
    }
    let mut fields = vec![format!("roles: {}", json!(roles)), credential];
    fields.extend(existing.and_then(|user| user.rate).map(|rate| format!("rate: {rate}")));
    Ok(fields)
}

fn without(mut rules: Access, name: &str) -> Access {
    rules.users.remove(name);
    rules.tokens.retain(|_, token| token.user != name);
    rules
}

/// Returns the text with this entry in place of the user's, or at the start of the section `users`.
fn with_entry(text: &str, name: &str, fields: &[String]) -> String {
    let mut lines: Vec<String> =
        text.replace("\r\n", "\n").replace('\r', "\n").lines().map(String::from).collect();
    let section =
        lines.iter().position(|line| starts_entry(line, 0, "users")).unwrap_or_else(|| {
            lines.push("users:".into());
            lines.len() - 1
        });
    let users = section + 1..end_of_entry(&lines, section);
    let depth = lines[users.clone()].iter().find_map(|line| indentation(line)).unwrap_or(2);
    let existing = users.clone().find(|number| starts_entry(&lines[*number], depth, name));
    let replaced =
        existing.map_or(users.start..users.start, |first| first..end_of_entry(&lines, first));
    let margin = " ".repeat(depth);
    let fields = fields.iter().map(|field| format!("{margin}{margin}{field}"));
    lines.splice(replaced, [format!("{margin}{}:", json!(name))].into_iter().chain(fields));
    let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
    lines.join(newline) + newline
}

/// Returns the indentation of a line, or `None` if it is blank or a comment.
fn indentation(line: &str) -> Option<usize> {
    let content = line.trim_start();
    (!content.is_empty() && !content.starts_with('#')).then(|| line.len() - content.len())
}

fn starts_entry(line: &str, depth: usize, key: &str) -> bool {
    indentation(line) == Some(depth)
        && line.match_indices(':').any(|(at, _)| {
            let (before, after) = (line[..at].trim(), &line[at + 1..]);
            let ends_key = after.chars().next().is_none_or(char::is_whitespace);
            ends_key
                && serde_json::from_str::<String>(before)
                    .as_deref()
                    .unwrap_or(text::unquoted(before))
                    == key
        })
}

/// Returns the number of the line after the last one that is indented below line `first`.
fn end_of_entry(lines: &[String], first: usize) -> usize {
    let following =
        (first + 1..lines.len()).filter(|number| indentation(&lines[*number]).is_some());
    let nested =
        following.take_while(|number| indentation(&lines[*number]) > indentation(&lines[first]));
    nested.last().unwrap_or(first) + 1
}

/// Replaces a file atomically, and keeps its owner and mode. A new file is readable only by its owner.
fn replace_file(path: &Path, directory: &Path, text: &str) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    if let Ok(previous) = fs::metadata(path) {
        fchown(file.as_file(), Some(previous.uid()), Some(previous.gid()))?;
        file.as_file().set_permissions(previous.permissions())?;
    }
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn entry_is_placed_without_changing_other_lines() {
        for (before, after) in [
            ("", "users:\n  \"a\":\n    F\n"),
            ("roles:\r\n  a: {}", "roles:\r\n  a: {}\r\nusers:\r\n  \"a\":\r\n    F\r\n"),
            (
                "users: # all\n b: {}\nroles:\n a: {}\n",
                "users: # all\n \"a\":\n  F\n b: {}\nroles:\n a: {}\n",
            ),
            (
                "users:\n 'a':\n  x: 1\n\n  y: 2\n # on b\n b: {}\n",
                "users:\n \"a\":\n  F\n # on b\n b: {}\n",
            ),
        ] {
            assert_eq!(super::with_entry(before, "a", &["F".into()]), after);
        }
    }
}
