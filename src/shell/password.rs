//! Password prompts, without echo.

use std::io::{self, IsTerminal, Write};

use rustix::fs::{FileType, fstat};
use rustix::io::read;
use rustix::termios::{OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use super::exit::Failure;

/// The bytes that control keys send.
const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const CTRL_U: u8 = 21;
const BACKSPACE: [u8; 2] = [8, 127];

/// Prompts for a password. Returns `None` if standard input is not a terminal or nothing was typed.
///
/// Input is read in raw mode, where Ctrl-C is an ordinary byte. In the terminal's canonical (line-buffered) mode,
/// Ctrl-C would not end the read, and the next command that the user types would be taken as the password.
pub(crate) fn prompt_password(prompt: &str) -> Result<Option<String>, Failure> {
    if !io::stdin().is_terminal() {
        return Ok(None);
    }
    let failed = |error: io::Error| Failure::Terminal(error.to_string());
    let original = tcgetattr(io::stdin()).map_err(|error| failed(error.into()))?;
    let mut raw = original.clone();
    raw.make_raw();
    raw.special_codes[SpecialCodeIndex::VMIN] = 1;
    raw.special_codes[SpecialCodeIndex::VTIME] = 0;
    eprint!("{prompt}");
    io::stderr().flush().map_err(failed)?;
    tcsetattr(io::stdin(), OptionalActions::Now, &raw).map_err(|error| failed(error.into()))?;
    let input = read_until_enter(|byte| Ok(read(io::stdin(), byte)?));
    let _ = tcsetattr(io::stdin(), OptionalActions::Now, &original);
    eprintln!();
    match input.map_err(failed)? {
        Some(line) => Ok(Some(line).filter(|line| !line.is_empty())),
        None => Err(Failure::Interrupted { writes: false }),
    }
}

/// Prompts for a new password twice.
pub fn prompt_new_password(prompt: &str) -> Result<Option<String>, Failure> {
    let Some(first) = prompt_password(prompt)? else { return Ok(None) };
    match prompt_password("Confirm password: ")? == Some(first.clone()) {
        true => Ok(Some(first)),
        false => Err(Failure::Extra("passwords do not match; nothing was changed".to_owned())),
    }
}

/// Warns that a password is generated although standard input is a pipe or a file. That input is not read unasked, because
/// it may be the rest of a script, or the list that a loop goes through.
pub fn warn_about_piped_password() {
    if fstat(io::stdin())
        .is_ok_and(|it| FileType::from_raw_mode(it.st_mode) != FileType::CharacterDevice)
    {
        eprintln!(
            "warning: standard input is not read, so a password is generated; to pipe one in, add `--password-file -`"
        );
    }
}

/// Returns the input up to Enter, or `None` on Ctrl-C. Reads one byte at a time, so that later input is left for the
/// next reader.
fn read_until_enter(
    mut next: impl FnMut(&mut [u8]) -> io::Result<usize>,
) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    let mut byte = [0];
    while next(&mut byte)? == 1 {
        match byte[0] {
            b'\n' | b'\r' => break,
            CTRL_C => return Ok(None),
            CTRL_D if line.is_empty() => break,
            CTRL_U => line.clear(),
            erased if BACKSPACE.contains(&erased) => {
                // Erase all bytes of one UTF-8 character.
                while line.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {}
            }
            other => line.push(other),
        }
    }
    Ok(Some(String::from_utf8_lossy(&line).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_input_handles_editing_keys_and_stops_at_enter() {
        let typing = |mut keys: &[u8]| {
            let input = read_until_enter(|byte| io::Read::read(&mut keys, byte)).unwrap();
            (input, keys.to_vec())
        };
        let line = |text: &str| Some(text.to_owned());
        for (keys, password, rest) in [
            ("open sesame\rput a b\n", line("open sesame"), "put a b\n"),
            ("opé\u{7f}en\n", line("open"), ""),
            ("\u{8}oops\u{15}open\n", line("open"), ""),
            ("op\u{3}put a b\n", None, "put a b\n"),
            ("\u{4}put a b\n", line(""), "put a b\n"),
            ("op", line("op"), ""),
        ] {
            assert_eq!(typing(keys.as_bytes()), (password, rest.as_bytes().to_vec()), "{keys:?}");
        }
    }
}
