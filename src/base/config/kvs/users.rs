//! The users file of a KVS node (docs/KVS.md, "Users and roles").
//!
//! ```yaml
//! roles:
//!   shop: {read: [shop/], write: [shop/]}
//! users:
//!   ada:
//!     roles: [shop]
//!     password_hash: "$argon2id$v=19$…"
//!     token_hashes: ["9f86d081…"]
//!     rate: 500
//! ```
//!
//! Errors never quote a value, because it may be a password in the wrong place.

mod checks;

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use argon2::PasswordHash;
use config::ValueKind;

pub use self::checks::{misread_names, warnings};
use crate::api::access::Role;
use crate::config::{value, yaml};
use crate::types::{
    ACCOUNT_NAME_RULE, ADMIN, Access, MAX_PREFIX_BYTES, MAX_PREFIXES, MAX_ROLES, MAX_USERS, ROOT,
    Token, TokenHash, User, is_account_name,
};

/// Parses the file. It must have a user, so that a truncated file does not open the store.
pub fn parse(text: &str) -> Result<Access, String> {
    let access = parse_draft(text)?;
    if access.users.is_empty() {
        return Err("it has no users; add one with `conure-db kvs add-user`".into());
    }
    Ok(access)
}

/// Parses a file that may have no users yet.
pub fn parse_draft(text: &str) -> Result<Access, String> {
    parse_sections(text).map_err(|problem| match misread_names(text).first() {
        Some(hint) => format!("{problem} ({hint})"),
        None => problem,
    })
}

fn parse_sections(text: &str) -> Result<Access, String> {
    let table = yaml::parse_yaml(text).map_err(|error| format!("it is not valid YAML: {error}"))?;
    let mut sections = fields(ValueKind::Table(table))?;
    let mut section = |name: &str, limit: usize| {
        let entries = fields(sections.remove(name).unwrap_or(ValueKind::Nil));
        check_names(entries?, limit)
    };
    let roles = section("roles", MAX_ROLES).map_err(|problem| format!("`roles` {problem}"))?;
    let users = section("users", MAX_USERS).map_err(|problem| format!("`users` {problem}"))?;
    if let Some(key) = sections.keys().next() {
        return Err(format!("unknown section {key:?}; the sections are `roles` and `users`"));
    }
    let mut access = Access::default();
    for (name, entry) in roles {
        if is_built_in(&name) {
            return Err(format!(
                "role {name} is built in and grants everything; choose another name"
            ));
        }
        let role = parse_role(entry).map_err(|problem| format!("role {name}: {problem}"))?;
        access.roles.insert(name, role);
    }
    for (name, entry) in users {
        add_user(&name, entry, &mut access).map_err(|problem| format!("user {name}: {problem}"))?;
    }
    Ok(access)
}

type Fields = BTreeMap<String, ValueKind>;

fn fields(raw: ValueKind) -> Result<Fields, String> {
    match raw {
        ValueKind::Table(table) => Ok(table.into_iter().map(|(key, it)| (key, it.kind)).collect()),
        ValueKind::Nil => Ok(Fields::new()),
        _ => Err("must consist of indented `key: value` lines".into()),
    }
}

fn check_names(entries: Fields, limit: usize) -> Result<Fields, String> {
    if let Some(name) = entries.keys().find(|name| !is_account_name(name)) {
        return Err(format!("has the name {name:?}; use {ACCOUNT_NAME_RULE}"));
    }
    if entries.len() > limit {
        return Err(format!("has more than {limit} entries"));
    }
    Ok(entries)
}

fn is_built_in(role: &str) -> bool {
    [ADMIN, ROOT].contains(&role)
}

fn parse_role(entry: ValueKind) -> Result<Role, String> {
    let mut role = Role::default();
    for (key, raw) in fields(entry)? {
        let flag = || value::boolean(&raw).map_err(|_| format!("{key} must be true or false"));
        match key.as_str() {
            "read" => role.read = prefixes(&key, &raw)?,
            "write" => role.write = prefixes(&key, &raw)?,
            "monitor" => role.monitor = flag()?,
            "operate" => role.operate = flag()?,
            "backup" => role.backup = flag()?,
            "admin" => role.admin = flag()?,
            _ => {
                return Err(format!(
                    "unknown key {key:?}; use read, write, monitor, operate, backup or admin"
                ));
            }
        }
    }
    Ok(role)
}

fn add_user(name: &str, entry: ValueKind, access: &mut Access) -> Result<(), String> {
    let mut user = User::default();
    for (key, raw) in fields(entry)? {
        match key.as_str() {
            "roles" => user.roles = strings(&key, &raw)?,
            "password_hash" => user.password = Some(password_hash(raw)?),
            "rate" => {
                let rate = value::size(&raw, 0..=u64::from(u32::MAX));
                user.rate = NonZeroU32::new(
                    rate.map_err(|_| "rate must be a number of requests per second")?,
                );
            }
            "token_hashes" => {
                for text in strings(&key, &raw)? {
                    let hash = token_hash(&text).ok_or(
                        "token_hashes must list the SHA-256 of each token, as 64 hex digits",
                    )?;
                    let token = Token { user: name.into(), expires_at_ms: 0, number: 0 };
                    if let Some(other) = access.tokens.insert(hash, token) {
                        return Err(format!(
                            "a token hash is already listed for {}; remove one of the two",
                            other.user
                        ));
                    }
                }
            }
            _ => {
                return Err(format!(
                    "unknown key {key:?}; use roles, password_hash, token_hashes or rate"
                ));
            }
        }
    }
    if let Some(role) =
        user.roles.iter().find(|it| !is_built_in(it) && !access.roles.contains_key(*it))
    {
        return Err(format!("role {role:?} does not exist; define it under `roles`"));
    }
    access.users.insert(name.into(), user);
    Ok(())
}

/// Parses a list of strings. A number is refused, because YAML does not keep its spelling.
fn strings(key: &str, raw: &ValueKind) -> Result<Vec<String>, String> {
    let string = |raw: &ValueKind| match raw {
        ValueKind::String(text) => Ok(text.clone()),
        _ => Err(format!("{key} has an item that is not text; put it in quotes")),
    };
    match raw {
        ValueKind::Array(items) => items.iter().map(|item| string(&item.kind)).collect(),
        ValueKind::Nil => Ok(Vec::new()),
        _ => Err(format!("{key} must be a list, such as [\"a\", \"b\"]")),
    }
}

fn prefixes(key: &str, raw: &ValueKind) -> Result<Vec<String>, String> {
    let prefixes = strings(key, raw)?;
    if prefixes.len() > MAX_PREFIXES || prefixes.iter().any(|it| it.len() > MAX_PREFIX_BYTES) {
        return Err(format!(
            "{key} may have {MAX_PREFIXES} prefixes of up to {MAX_PREFIX_BYTES} bytes"
        ));
    }
    Ok(prefixes)
}

fn password_hash(raw: ValueKind) -> Result<String, &'static str> {
    let is_argon2 = |text: &str| {
        text.starts_with("$argon2") && PasswordHash::new(text).is_ok_and(|it| it.hash.is_some())
    };
    match raw {
        ValueKind::String(text)
            if is_argon2(&text) || text.parse::<bcrypt::HashParts>().is_ok() =>
        {
            Ok(text)
        }
        _ => Err(
            "password_hash must be an Argon2 or bcrypt hash; `conure-db kvs add-user` creates one",
        ),
    }
}

fn token_hash(text: &str) -> Option<TokenHash> {
    // Both hashes have 32 bytes.
    blake3::Hash::from_hex(text).ok().map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named_without_quoting_secrets() {
        let hash = "ab".repeat(32);
        let shared_token =
            format!("users: {{a: {{token_hashes: [{hash}]}}, b: {{token_hashes: [{hash}]}}}}");
        for (text, expected) in [
            ("", "no users"),
            ("users:\n", "no users"),
            ("user: {a: {}}", "unknown section"),
            ("users: [a]", "`key: value` lines"),
            ("users:\n  a: {}\n  a: {}", "duplicated key"),
            ("users: {' a': {}}", "1 to 256"),
            ("users: {a: {password: hunter22}}", "user a: unknown key"),
            ("users: {a: {password_hash: hunter22}}", "Argon2"),
            ("users: {a: {token_hashes: [hunter22]}}", "SHA-256"),
            ("users: {a: {roles: [shop]}}", "does not exist"),
            ("users: {a: {rate: -1}}", "requests per second"),
            ("roles: {admin: {}}", "built in"),
            ("roles: {r: {read: [007]}}", "in quotes"),
            ("roles:\n  r:\n    read:\n      -\n", "in quotes"),
            (&shared_token, "already listed for a"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(expected) && !error.contains("hunter22"), "{text}: {error}");
        }
    }
}
