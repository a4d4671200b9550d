//! Import of etcd's users and roles.
//!
//! Passwords stay bcrypt hashes until they are changed. Whatever cannot be imported is left out and reported, so nobody
//! gains a permission: in particular not through the names `admin` and `anonymous`, which are ordinary in etcd.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use super::corrupt;
use crate::storage::bolt::auth::{self, Permission, Role, User};
use crate::storage::bolt::read::{BoltError, BoltFile};
use crate::types::{
    ACCOUNT_NAME_RULE, ADMIN, ANONYMOUS, Access, AccessBuilder, AccountChange, KeyRange,
    MAX_PREFIX_BYTES, ROOT, RangePermission, is_account_name,
};

/// The highest bcrypt cost, which takes about a second. Logins are verified one at a time, and etcd's default is 10.
const MAX_BCRYPT_COST: u32 = 14;

/// The limit on a bucket's size, far above what fits into the access table.
const MAX_BUCKET_BYTES: usize = 64 << 20;

/// The imported users and roles.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Accounts {
    pub access: Access,
    /// One line for everything that was renamed or left out.
    pub notes: Vec<String>,
    /// The last of these lines, which are about what was left out.
    pub omissions: Vec<String>,
}

impl Accounts {
    /// Returns the notes about roles that keep their permissions under another name.
    pub fn renamings(&self) -> impl Iterator<Item = &String> {
        self.notes.iter().take(self.notes.len().saturating_sub(self.omissions.len()))
    }

    pub(super) fn read<F: Read + Seek>(
        file: &mut BoltFile<F>,
        is_enabled: bool,
    ) -> Result<Accounts, BoltError> {
        let users = read_bucket(file, b"authUsers", auth::decode)?;
        let roles = read_bucket(file, b"authRoles", auth::decode)?;
        let accounts = Accounts::convert(users, &roles, is_enabled);
        if is_enabled && !accounts.access.permissions_of(ROOT).is_some_and(|it| it.is_admin) {
            let what = "authentication is enabled, but no user root has the role root";
            return Err(BoltError::Damaged { offset: 0, what });
        }
        Ok(accounts)
    }

    fn convert(
        mut users: BTreeMap<String, User>,
        roles: &BTreeMap<String, Role>,
        is_enabled: bool,
    ) -> Accounts {
        let mut accounts = Conversion::default();
        let mut new_names = BTreeMap::from([(ROOT, ROOT.to_owned())]);
        // The administrator comes first, in case the others exceed a limit.
        let root = users.remove(ROOT).filter(|root| accounts.add_user(ROOT, root));
        root.iter().for_each(|root| accounts.grant_roles(ROOT, root, &new_names));
        for (name, role) in roles {
            let is_taken = |it: &String| {
                roles.contains_key(it) || accounts.rules.access.roles.contains_key(it)
            };
            let new_name = role_name(name, is_taken);
            accounts.add_role(name, &new_name, role);
            new_names.insert(name, new_name);
        }
        root.iter().for_each(|root| accounts.grant_roles(ROOT, root, &new_names));
        for (name, user) in users {
            if accounts.add_user(&name, &user) {
                accounts.grant_roles(&name, &user, &new_names);
            }
        }
        let mut access = accounts.rules.access;
        access.is_disabled &= !is_enabled;
        Accounts {
            access,
            notes: [&accounts.renamings[..], &accounts.omissions].concat(),
            omissions: accounts.omissions,
        }
    }
}

/// The accounts that have been converted so far.
#[derive(Default)]
struct Conversion {
    rules: AccessBuilder,
    renamings: Vec<String>,
    omissions: Vec<String>,
}

impl Conversion {
    fn add_role(&mut self, name: &str, new_name: &str, role: &Role) {
        if !self.apply(AccountChange::AddRole { role: new_name.into() }, &format!("role {name:?}"))
        {
            return;
        }
        if name != new_name {
            self.renamings.push(format!("role {name:?} is now named {new_name}"));
        }
        for Permission { kind, key, range_end } in &role.permissions {
            let what = format!("the permission of role {name:?} on \"{}\"", key.escape_ascii());
            if key.len().max(range_end.len()) > MAX_PREFIX_BYTES {
                self.leave_out(&what, format_args!("it is longer than {MAX_PREFIX_BYTES} bytes"));
                continue;
            }
            let end = match &range_end[..] {
                [] => Some([&key[..], &[0]].concat().into()),
                [0] => None,
                _ => Some(range_end.clone()),
            };
            let range = KeyRange { start: key.clone(), end };
            let right = RangePermission {
                range,
                read: matches!(kind, 0 | 2),
                write: matches!(kind, 1 | 2),
            };
            self.apply(AccountChange::GrantKeys { role: new_name.into(), right }, &what);
        }
    }

    /// Adds a user without its roles, and returns whether it was accepted.
    fn add_user(&mut self, name: &str, user: &User) -> bool {
        let what = format!("user {name:?}");
        if name == ANONYMOUS || !is_account_name(name) {
            let why = if name == ANONYMOUS {
                "is reserved".into()
            } else {
                format!("is not {ACCOUNT_NAME_RULE}")
            };
            self.leave_out(
                &what,
                format_args!("the name {why}; create the user under another one"),
            );
            return false;
        }
        let has_password =
            !user.password.is_empty() && !user.options.as_ref().is_some_and(|it| it.no_password);
        let password = String::from_utf8(user.password.clone())
            .ok()
            .filter(|it| has_password && is_usable(it));
        if has_password && password.is_none() {
            let why = format!("it is not a bcrypt hash with a cost of at most {MAX_BCRYPT_COST}");
            self.leave_out(&format!("the password of {what}"), why);
        }
        self.apply(AccountChange::AddUser { user: name.into(), password }, &what)
    }

    fn grant_roles(&mut self, name: &str, user: &User, role_names: &BTreeMap<&str, String>) {
        for role in user.roles.iter().filter_map(|role| role_names.get(&**role)) {
            let change = AccountChange::GrantRole { user: name.into(), role: role.clone() };
            self.apply(change, &format!("the role {role} of user {name:?}"));
        }
    }

    /// Applies a change, and returns whether it was accepted.
    fn apply(&mut self, change: AccountChange, what: &str) -> bool {
        let result = self.rules.add(&change);
        result.inspect_err(|refusal| self.leave_out(what, refusal)).is_ok()
    }

    fn leave_out(&mut self, what: &str, why: impl std::fmt::Display) {
        self.omissions.push(format!("{what} was not imported: {why}"));
    }
}

/// Returns `name` if a role may have it, and otherwise a similar one that is free.
fn role_name(name: &str, is_taken: impl Fn(&String) -> bool) -> String {
    if name != ADMIN && is_account_name(name) {
        return name.to_owned();
    }
    let stem = format!("etcd-{:.48}", name.replace(|it: char| !it.is_ascii_alphanumeric(), "-"));
    let numbered = (2_u32..).map(|number| format!("{stem}-{number}"));
    [stem.clone()].into_iter().chain(numbered).find(|it| !is_taken(it)).unwrap_or_default()
}

fn is_usable(hash: &str) -> bool {
    let cost = hash.strip_prefix("$2").and_then(|rest| rest.split('$').nth(1)?.parse().ok());
    hash.len() == 60 && cost.is_some_and(|cost: u32| cost <= MAX_BCRYPT_COST)
}

fn read_bucket<F: Read + Seek, M>(
    file: &mut BoltFile<F>,
    name: &[u8],
    decode: fn(&[u8]) -> Option<M>,
) -> Result<BTreeMap<String, M>, BoltError> {
    let (mut messages, mut bytes) = (BTreeMap::new(), 0);
    let Some(mut entries) = file.bucket(name)? else { return Ok(messages) };
    while let Some(entry) = entries.next()? {
        bytes += entry.key.len() + entry.value.bytes as usize;
        if bytes > MAX_BUCKET_BYTES {
            return Err(corrupt(entry.value, "the users or roles are implausibly large"));
        }
        let message = decode(entries.file().read(entry.value)?);
        let message = message.ok_or(corrupt(entry.value, "a user or role cannot be decoded"))?;
        messages.insert(String::from_utf8_lossy(&entry.key).into_owned(), message);
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Key;

    fn user(name: &str, cost: u32, role: &str) -> (String, User) {
        let password = format!("$2a${cost}${}", "x".repeat(53)).into();
        (name.into(), User { password, roles: vec![role.into()], options: None })
    }

    fn role(name: &str, kind: i32, key: &'static str, end: &'static str) -> (String, Role) {
        let permissions = vec![Permission { kind, key: key.into(), range_end: end.into() }];
        (name.into(), Role { permissions })
    }

    #[test]
    fn each_of_many_machines_keeps_its_user_and_role() {
        let names = (0..5_000).map(|number| format!("system:node:{number} of example.com"));
        let users = names.clone().map(|name| user(&name, 10, &name)).collect();
        let roles = names.map(|name| role(&name, 2, "a", "b")).collect();
        let Accounts { access, notes, .. } = Accounts::convert(users, &roles, false);
        assert_eq!((access.users.len(), access.roles.len(), notes), (5_000, 5_000, Vec::new()));
        assert!(access.permissions_of("system:node:4999 of example.com").unwrap().may_write_any());
    }

    #[test]
    fn reserved_names_grant_nothing() {
        let users = [
            user("root", 10, "root"),
            user("ada", 31, "admin"),
            user("anonymous", 10, "root"),
            user("@node", 10, "root"),
        ];
        let roles = [role("admin", 0, "a", ""), role("etcd-admin", 2, "\0", "\0")].into();
        let Accounts { access, notes, .. } = Accounts::convert(users.clone().into(), &roles, true);
        assert_eq!(Vec::from_iter(access.users.keys()), ["ada", "root"]);
        assert!(access.users["ada"].password.is_none() && access.users["root"].password.is_some());
        let (ada, key) = (access.permissions_of("ada").unwrap(), |it| Key::new(it).unwrap());
        assert!(ada.may_read_key(&key("a")) && !ada.may_read_key(&key("ab")));
        assert!(!ada.may_write_any() && !access.is_open());
        assert_eq!((notes.len(), &*notes[0]), (4, "role \"admin\" is now named etcd-admin-2"));
        assert!(Accounts::convert(users.into(), &roles, false).access.is_open());
    }
}
