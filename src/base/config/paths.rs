//! Parsing of settings that are paths.
//!
//! Almost any name is valid on disk, including `"/srv/data"` with its quotes, `~/conure` and a name with a trailing
//! space. A node that used such a name literally would start on an empty directory instead of its data. Surrounding
//! whitespace and quotes are therefore removed ([`text::unquoted`]), and shell syntax and curly quotes are refused.
//!
//! There is one exception: if a file, or a directory with a node's data, already exists under exactly the literal name,
//! that name is used unchanged.

use std::path::{Path, PathBuf};

use config::ValueKind;

use super::value::{Problem, literal};
use crate::text;
use crate::types::IDENTITY_FILE;

/// The typographic quotes that word processors and web pages substitute.
const CURLY_QUOTES: [char; 8] = ['“', '”', '„', '‟', '‘', '’', '‚', '‛'];

/// Parses the data directory. If the literal name already holds a node's data, it is used with a warning.
pub(crate) fn data_dir(raw: &ValueKind, warnings: &mut Vec<Problem>) -> Result<PathBuf, Problem> {
    let literal = literal(raw)?;
    let intended = path(literal);
    if intended.as_deref() == Ok(Path::new(literal)) || !holds_node(literal) {
        return intended;
    }
    let alternative = match intended {
        Ok(intended) => format!("{intended:?} was probably meant"),
        Err(problem) => format!("the path would be refused otherwise, because it {problem}"),
    };
    warnings.push(format!(
        "is {literal:?}; using the directory with exactly this name because it holds a node's data, although \
         {alternative}. Stop the node, rename the directory and fix the setting"
    ));
    Ok(literal.into())
}

/// Parses the path of a file to read. An existing file with the literal name takes precedence.
pub(crate) fn file(literal: &str) -> Result<PathBuf, Problem> {
    match Path::new(literal).is_file() {
        true => Ok(literal.into()),
        false => path(literal),
    }
}

/// Parses the path of a directory, which need not exist yet.
pub(crate) fn directory(literal: &str) -> Result<PathBuf, Problem> {
    path(literal)
}

/// Returns whether the directory with exactly this name holds a node's data.
pub(crate) fn holds_node(literal: &str) -> bool {
    !literal.is_empty() && Path::new(literal).join(IDENTITY_FILE).is_file()
}

/// Returns whether `path` is `directory` or lies inside it. Links are followed as far as the paths exist.
pub(crate) fn is_inside(path: &Path, directory: &Path) -> bool {
    let resolve = |path: &Path| {
        let path = std::path::absolute(path).ok()?;
        path.ancestors()
            .find_map(|base| Some(base.canonicalize().ok()?.join(path.strip_prefix(base).ok()?)))
    };
    resolve(path)
        .zip(resolve(directory))
        .is_some_and(|(path, directory)| path.starts_with(directory))
}

/// Trims a path, and refuses it if it is probably not meant literally.
fn path(literal: &str) -> Result<PathBuf, Problem> {
    let path = text::unquoted(literal);
    let unexpanded =
        |what| Err(format!("is {path:?}, but only a shell expands {what}: write the full path"));
    if path.is_empty() {
        Err("is empty".to_owned())
    } else if path.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER) {
        Err(format!("is {path:?}, which contains control characters or invalid UTF-8"))
    } else if path.starts_with(CURLY_QUOTES) || path.ends_with(CURLY_QUOTES) {
        Err(format!("is {path:?}, in curly quotes: use straight quotes or none"))
    } else if path.starts_with('~') {
        unexpanded("the ~")
    } else if let Some(variable) = path.split('/').find(|name| name.starts_with('$')) {
        unexpanded(variable)
    } else {
        Ok(path.into())
    }
}
