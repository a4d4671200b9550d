//! Host names that a node accepts in the `Host` header.

use std::str::FromStr;

/// A host name such as `db.example`, or `*` for any.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub struct HostName(String);

/// The error for an invalid host name.
#[derive(Debug, thiserror::Error)]
#[error("invalid host name {0:?}: it must not include a scheme, port or path")]
pub struct InvalidHostName(String);

impl HostName {
    /// Returns whether this name matches `host`, ignoring case.
    pub fn is(&self, host: &str) -> bool {
        self.0 == "*" || self.0.eq_ignore_ascii_case(host)
    }
}

impl FromStr for HostName {
    type Err = InvalidHostName;

    fn from_str(text: &str) -> Result<HostName, InvalidHostName> {
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        match text == "*" || !text.is_empty() && text.bytes().all(is_name_byte) {
            true => Ok(HostName(text.to_owned())),
            false => Err(InvalidHostName(text.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_name_ignores_case_and_rejects_urls() {
        assert!("db.example".parse::<HostName>().unwrap().is("DB.Example"));
        assert!(!"db.example".parse::<HostName>().unwrap().is("other.example"));
        assert!("*".parse::<HostName>().unwrap().is("evil.example"));
        for text in ["", "http://db.example", "db.example:8081", "*.example", "a b"] {
            assert!(text.parse::<HostName>().is_err(), "{text}");
        }
    }
}
