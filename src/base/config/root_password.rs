//! The password with which a store without users gets the user `root`.

use super::error::ConfigError;
use super::password_file;
use super::{Config, Secret};

const KEY: &str = "root_password_file";

impl Config {
    /// Returns whether the node creates `root` in a store without users.
    pub fn has_root_password(&self) -> bool {
        self.root_password.is_some() || self.root_password_hash.is_some()
    }

    /// Reads `root_password_file` into `root_password`.
    pub(super) fn read_root_password(&mut self) -> Result<(), ConfigError> {
        let Some(path) = self.root_password_file.clone() else { return Ok(()) };
        let origin = self.origin(KEY);
        #[allow(clippy::disallowed_methods, reason = "the user names the file")]
        let lines: std::io::Result<Vec<String>> =
            std::fs::File::open(&path).and_then(|file| password_file::lines(file).collect());
        let problem = match lines {
            Err(source) if source.raw_os_error().is_some() => {
                let (path, origin) = (path.display().to_string(), format!("{KEY} ({origin})"));
                return Err(ConfigError::Unreadable { path, origin, source });
            }
            Err(error) => format!("cannot be read: {error}"),
            Ok(lines) => match self.set_root_password(&lines.join("\n")) {
                Ok(()) => return Ok(()),
                Err(problem) => problem.to_owned(),
            },
        };
        Err(ConfigError::BadValue {
            key: KEY,
            origin,
            problem: format!("refers to {}, which {problem}", path.display()),
            good: "a file with the password as its only line",
        })
    }

    /// Sets `root_password` to `text` without line breaks and byte-order mark. The rest is kept, because clients
    /// read it from the same secret.
    pub fn set_root_password(&mut self, text: &str) -> Result<(), &'static str> {
        let password = text.trim_matches(['\r', '\n', '\u{feff}']);
        if password.trim().is_empty() {
            return Err("is empty");
        }
        if password.contains(|it: char| it.is_control() || it == char::REPLACEMENT_CHARACTER) {
            return Err("has several lines, a control character, or bytes that are not UTF-8");
        }
        if crate::text::unquoted(password) != password {
            self.warnings
                .push("the quotes or spaces around the root password are part of it".into());
        }
        self.root_password = Some(Secret::new(password));
        Ok(())
    }
}
