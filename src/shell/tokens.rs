//! The tokens that `login` stores, in a file readable only by its owner. Each line holds a server and its token.

use std::io;
use std::path::PathBuf;

use super::exit::Failure;
use super::files;

/// Returns the path of the file, or `None` if there is no home directory.
fn path() -> Option<PathBuf> {
    let absolute =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let config = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")))?;
    Some(config.join("conuredb").join("tokens"))
}

#[allow(clippy::disallowed_methods, reason = "the shell's own file")]
fn read() -> Vec<(String, String)> {
    let text = path().and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default();
    let pair = |line: &str| {
        let (server, token) = line.split_once(' ')?;
        Some((server.to_owned(), token.trim().to_owned()))
    };
    text.lines().filter_map(pair).collect()
}

/// Returns the stored token for one of these servers.
pub fn load(servers: &[String]) -> Option<String> {
    read().into_iter().find(|(server, _)| servers.contains(server)).map(|(_, token)| token)
}

/// Stores a token for these servers, replacing the previous one. `None` removes it.
#[allow(clippy::disallowed_methods, reason = "the shell's own file")]
pub fn save(servers: &[String], token: Option<&str>) -> Result<(), Failure> {
    let Some(path) = path() else {
        let message = "cannot save the token: HOME is not set; create a token with `token new USER` and pass it in CONURE_TOKEN";
        return if token.is_none() { Ok(()) } else { Err(Failure::Extra(message.to_owned())) };
    };
    let lock = || {
        files::make_private(&path)?;
        let directory = std::fs::File::open(path.parent().unwrap_or(&path))?;
        directory.lock().map(|()| directory)
    };
    // The file itself is replaced, so concurrent logins lock its directory.
    let locked: io::Result<_> = lock();
    let _lock =
        locked.map_err(|source| Failure::File { doing: "write", path: path.clone(), source })?;
    let others = read().into_iter().filter(|(server, _)| !servers.contains(server));
    let updated = servers.iter().filter_map(|server| Some((server.clone(), token?.to_owned())));
    let text: String =
        others.chain(updated).map(|(server, token)| format!("{server} {token}\n")).collect();
    files::write_value(&path, text.as_bytes())
}
