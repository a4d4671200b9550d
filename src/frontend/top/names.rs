//! The names under which a sample counts a request.

use crate::api::top::Grouping;
use crate::frontend::request_key::RequestKey;
use crate::frontend::trace::RequestContext;
use crate::frontend::write_summary::WriteSummary;

const MAX_NAME_BYTES: usize = 256;

const FOLDER_DELIMITERS: &[u8] = b"/:";
const MAX_FOLDER_DEPTH: usize = 3;

/// The name of an unknown client, the key of a request that names none, and the prefix of keys that are in no folder.
const NO_NAME: &str = "-";

/// Returns the distinct names of a request. `key` is the one that it names outside of a write.
pub(crate) fn of_request(
    context: &RequestContext,
    key: Option<&RequestKey>,
    by: Grouping,
) -> Vec<String> {
    match by {
        Grouping::Client => {
            let address = context.client.map(|address| address.ip().to_canonical().to_string());
            vec![address.unwrap_or(NO_NAME.to_owned())]
        }
        Grouping::Prefix | Grouping::Key => {
            let key = key.map(RequestKey::decode);
            let of_write = context.write.get().into_iter().flat_map(WriteSummary::keys);
            let keys = Vec::from_iter(of_write.chain(key.as_deref()));
            distinct(match by {
                _ if keys.is_empty() => vec![NO_NAME.as_bytes()],
                Grouping::Key => keys,
                _ => keys.into_iter().flat_map(folders).collect(),
            })
        }
        _ => vec![printable(context.caller().who.name().as_bytes())],
    }
}

fn distinct(mut names: Vec<&[u8]>) -> Vec<String> {
    names.sort_unstable();
    names.dedup();
    let mut names = Vec::from_iter(names.into_iter().map(printable));
    // Long names may be equal once they are cut.
    names.dedup();
    names
}

/// Returns the folders of a key, from the outermost on. A leading delimiter belongs to the first.
fn folders(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_delimiter = |at: usize| FOLDER_DELIMITERS.contains(&key[at]);
    let ends = (1..key.len().min(MAX_NAME_BYTES)).filter(move |&at| is_delimiter(at));
    let mut folders = ends.take(MAX_FOLDER_DEPTH).map(|at| &key[..=at]);
    [folders.next().unwrap_or(NO_NAME.as_bytes())].into_iter().chain(folders)
}

/// Converts a name to text of limited length that has no control characters.
fn printable(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name[..name.len().min(MAX_NAME_BYTES + 1)].utf8_chunks() {
        let escape = |text: &mut String, byte| text.push_str(&format!("\\x{byte:02x}"));
        for character in chunk.valid().chars() {
            match character.is_alphanumeric() || matches!(character, ' '..='[' | ']'..='~') {
                true => text.push(character),
                false => {
                    character.encode_utf8(&mut [0; 4]).bytes().for_each(|it| escape(&mut text, it))
                }
            }
        }
        chunk.invalid().iter().for_each(|byte| escape(&mut text, *byte));
    }
    if text.len() > MAX_NAME_BYTES {
        text.truncate(text.floor_char_boundary(MAX_NAME_BYTES));
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_folder_is_named_once() {
        let keys: [&[u8]; 5] = [b"/a/b/c/d/e", b"/a/x", b"user:7", b"plain", b""];
        let names = distinct(keys.into_iter().flat_map(folders).collect());
        assert_eq!(names, ["-", "/a/", "/a/b/", "/a/b/c/", "user:"]);
    }

    #[test]
    fn names_are_short_and_printable() {
        assert_eq!(printable(b"\xc3\xa4 \\\x1b[2J\xff"), r"ä \x5c\x1b[2J\xff");
        for byte in [b'k', 0] {
            assert_eq!(printable(&[byte; 4_096]).len(), MAX_NAME_BYTES + '…'.len_utf8());
        }
    }
}
