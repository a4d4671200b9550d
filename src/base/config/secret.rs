//! The type of the settings that must not be printed.

use std::fmt;

use crate::text;

/// A cluster secret, a token or a password. Only [`Secret::expose`] shows it; `Debug` does not.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps the text unchanged.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(text.into())
    }

    /// Returns the secret without surrounding whitespace or quotes, so that it is the same from every source.
    pub fn expose(&self) -> &[u8] {
        match text::unquoted(&self.0) {
            // The text has only whitespace or quotes.
            "" => self.expose_literal(),
            secret => secret.as_bytes(),
        }
    }

    /// Returns the untrimmed text, as the root password needs it.
    pub fn expose_literal(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(not shown)")
    }
}
