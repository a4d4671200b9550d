//! The sources of the shell's token or password, in their order of precedence.

use std::path::Path;

use conure_shell::shell::{exit::Failure, tokens};
use conure_storage::text;
use conuredb::client::{Client, Credentials};

/// Returns the credentials to send, if any. With `prefers_certificate`, the token stored by `login` and
/// `CONURE_TOKEN_FILE` are ignored, so that requests run as the certificate's user.
pub fn find(
    file: Option<&Path>,
    prefers_certificate: bool,
    client: &Client,
) -> Result<Option<Credentials>, Failure> {
    if let Some(path) = file {
        return read_token(path).map(Some);
    }
    let from_env = std::env::var("CONURE_TOKEN").ok().and_then(|text| token_in(&text));
    let given = from_env.or_else(password_from_env);
    if given.is_some() || prefers_certificate {
        return Ok(given);
    }
    if let Some(saved) = tokens::load(&client.servers()) {
        return Ok(Some(Credentials::Token(saved)));
    }
    let default_file = std::env::var_os("CONURE_TOKEN_FILE").filter(|path| !path.is_empty());
    default_file.map(|path| read_token(path.as_ref())).transpose()
}

/// Reads a text file as an editor may have saved it.
pub fn read_text(path: &Path) -> Result<String, Failure> {
    let read = std::fs::read(path)
        .and_then(|bytes| text::decode(&bytes).map(String::from).map_err(std::io::Error::other));
    read.map_err(|source| Failure::File { doing: "read", path: path.to_owned(), source })
}

fn read_token(path: &Path) -> Result<Credentials, Failure> {
    let empty = || Failure::Extra(format!("the token file {} is empty", path.display()));
    token_in(&read_text(path)?).ok_or_else(empty)
}

fn token_in(text: &str) -> Option<Credentials> {
    Some(text::unquoted(text).to_owned()).filter(|it| !it.is_empty()).map(Credentials::Token)
}

fn password_from_env() -> Option<Credentials> {
    // A variable that is filled from a file keeps its line break.
    let read = |name| {
        Some(std::env::var(name).ok()?.trim_matches(['\r', '\n', '\u{feff}']).to_owned())
            .filter(|it| !it.is_empty())
    };
    Some(Credentials::Password { user: read("CONURE_USER")?, password: read("CONURE_PASSWORD")? })
}
