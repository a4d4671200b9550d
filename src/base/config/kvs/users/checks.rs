//! Probable mistakes in a valid users file. A Raft cluster refuses such rules, but release 0.6 accepted them in the file,
//! so they are only warnings.

use std::collections::BTreeSet;

use yaml_rust2::Yaml;
use yaml_rust2::scanner::{Scanner, TScalarStyle, Token, TokenType};

use crate::types::Access;

/// The limit on the warnings about one file, which become part of every health report.
const MAX_WARNINGS: usize = 20;

/// Returns the warnings about a file with the text `text` and the rules `rules`.
pub fn warnings(text: &str, rules: &Access, accepts_certificates: bool) -> Vec<String> {
    let mut warnings = misread_names(text);
    warnings.extend(rules.check_size().err().map(|refusal| refusal.to_string()));
    if !rules.users.keys().any(|name| rules.permissions_of(name).is_some_and(|it| it.is_admin)) {
        warnings
            .push("no user is an admin; add one with `conure-db kvs add-user NAME --admin`".into());
    }
    for (name, role) in &rules.roles {
        let prefixes = BTreeSet::from_iter(role.read.iter().chain(&role.write));
        warnings
            .extend(prefixes.iter().filter_map(|prefix| prefix.strip_suffix('*')).map(|prefix| {
            format!(
                "role {name}: * is not a wildcard; write {prefix:?} for all keys with that prefix"
            )
        }));
    }
    let token_owners = BTreeSet::from_iter(rules.tokens.values().map(|token| &token.user));
    for (name, user) in &rules.users {
        if user.password.is_none() && !token_owners.contains(name) && !accepts_certificates {
            warnings.push(format!(
                "user {name} cannot log in, because it has no password_hash and no token_hashes"
            ));
        }
    }
    warnings.truncate(MAX_WARNINGS);
    warnings
}

/// Describes each name that YAML takes for a number or a boolean with another spelling, such as `007`.
pub fn misread_names(text: &str) -> Vec<String> {
    let (mut warnings, mut follows_key_token) = (Vec::new(), false);
    let characters = text.chars().map(|it| if it == '\t' { ' ' } else { it });
    for Token(position, token) in Scanner::new(characters) {
        let is_key = std::mem::replace(&mut follows_key_token, token == TokenType::Key);
        let (true, TokenType::Scalar(TScalarStyle::Plain, written)) = (is_key, token) else {
            continue;
        };
        let read = match Yaml::from_str(&written) {
            Yaml::Integer(number) => number.to_string(),
            Yaml::Boolean(flag) => flag.to_string(),
            _ => continue,
        };
        if read != written {
            warnings.push(format!(
                "line {}: YAML reads the name {written} as {read}; put it in quotes, as in \"{written}\"",
                position.line()
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::super::parse;
    use super::*;

    #[test]
    fn rules_that_a_raft_cluster_refuses_cause_a_warning() {
        let check = |text: &str, accepts_certificates| {
            warnings(text, &parse(text).unwrap(), accepts_certificates)
        };
        let admin = "users:\n  ada: {roles: [admin], rate: 010}\n";
        assert_eq!(check(&format!("{admin}  42: {{}}\n  '007': {{}}"), true), [""; 0]);
        assert!(check(admin, false)[0].contains("ada cannot log in"));
        for (text, expected) in [
            ("users: {bob: {}}".to_owned(), "no user is an admin"),
            (format!("{admin}  007: {{}}"), "line 3: YAML reads the name 007 as 7"),
            (format!("{admin}roles: {{0x10: {{}}}}"), "0x10 as 16"),
            (
                format!("{admin}roles: {{shop: {{read: [shop/*], write: [shop/*]}}}}"),
                "write \"shop/\"",
            ),
        ] {
            let found = check(&text, true);
            assert!(found.len() == 1 && found[0].contains(expected), "{text}: {found:?}");
        }
    }
}
