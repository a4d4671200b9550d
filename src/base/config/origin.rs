//! Web origins: scheme, host and port, as a browser sends them.

use std::str::FromStr;

/// An origin such as `https://panel.example` or `http://localhost:3000`.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub struct WebOrigin(String);

/// The error for an invalid origin.
#[derive(Debug, thiserror::Error)]
#[error("invalid web origin {0:?}")]
pub struct InvalidOrigin(String);

impl WebOrigin {
    /// Returns whether the value of an `Origin` header matches this origin.
    pub fn is(&self, header: &str) -> bool {
        self.0 == header
    }
}

impl FromStr for WebOrigin {
    type Err = InvalidOrigin;

    /// Parses an origin. Drops a trailing slash, which is often copied along, and the scheme's default port, as
    /// browsers do.
    fn from_str(text: &str) -> Result<WebOrigin, InvalidOrigin> {
        let bad = || InvalidOrigin(text.to_owned());
        let lower = text.to_ascii_lowercase();
        let (scheme, host) = lower.split_once("://").ok_or_else(bad)?;
        let default_port = match scheme {
            "http" => ":80",
            "https" => ":443",
            _ => return Err(bad()),
        };
        let host = host.trim_suffix('/');
        let host = host.trim_suffix(default_port);
        let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]_".contains(&byte);
        match !host.is_empty() && host.bytes().all(is_host_byte) {
            true => Ok(WebOrigin(format!("{scheme}://{host}"))),
            false => Err(bad()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_is_normalized_as_browsers_send_it() {
        for (text, origin) in [
            ("https://panel.example", "https://panel.example"),
            ("HTTP://LocalHost:3000/", "http://localhost:3000"),
            ("https://panel.example:443", "https://panel.example"),
            ("http://[::1]:3000", "http://[::1]:3000"),
        ] {
            assert!(text.parse::<WebOrigin>().expect(text).is(origin), "{text}");
        }
        for text in ["panel.example", "*", "null", "http://", "http://a/b", "ftp://a", "http://a b"]
        {
            assert!(text.parse::<WebOrigin>().is_err(), "{text}");
        }
    }
}
