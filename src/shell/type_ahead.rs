//! Type-ahead: input typed while a command runs is preserved for the next prompt, or for the command's own confirmation
//! prompt.
//!
//! In canonical mode, a terminal buffers input by lines and translates Enter to a newline, whereas the line editor
//! expects a carriage return. The buffered lines reach the editor all at once, like pasted text, and the editor drops
//! all but the first. From the first prompt to the last, the terminal is therefore kept in *type-ahead mode*: it passes
//! input through unchanged, does not echo it (the next prompt does), and only turns Ctrl-C and similar keys into
//! signals. A program started by a command gets the terminal in its original mode.
//!
//! Input that arrived in canonical mode, before the first prompt or while such a program ran, already has newlines
//! instead of carriage returns. [`next`] reads that input one line at a time, before the editor can see it.

use std::io;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::io::{ioctl_fionread, read};
use rustix::termios::{InputModes, LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

use crate::sync::Mutex;

/// The terminal modes before the first prompt. A process has only one terminal.
static ORIGINAL_MODES: Mutex<Option<Termios>> = Mutex::new(None);

/// Number of unread bytes that arrived in canonical mode.
static CANONICAL_BYTES: AtomicU64 = AtomicU64::new(0);

/// Keeps the terminal in type-ahead mode between prompts, until dropped.
pub(crate) struct TypeAhead(());

impl TypeAhead {
    /// Enters type-ahead mode. Does nothing if standard input is not a terminal.
    pub(crate) fn enable() -> TypeAhead {
        *ORIGINAL_MODES.lock() = tcgetattr(io::stdin()).ok();
        set_type_ahead_modes();
        TypeAhead(())
    }

    /// Restores the original terminal modes until the returned guard is dropped.
    pub(crate) fn suspend(&mut self) -> Suspended<'_> {
        ORIGINAL_MODES.lock().iter().for_each(set_modes);
        Suspended(PhantomData)
    }
}

impl Drop for TypeAhead {
    fn drop(&mut self) {
        restore_modes();
    }
}

/// The guard returned by [`TypeAhead::suspend`].
pub(crate) struct Suspended<'a>(PhantomData<&'a mut TypeAhead>);

impl Drop for Suspended<'_> {
    fn drop(&mut self) {
        set_type_ahead_modes();
    }
}

/// Disables line buffering, echo and CR translation.
fn set_type_ahead_modes() {
    if let Some(mut modes) = ORIGINAL_MODES.lock().clone() {
        modes.input_modes -= InputModes::ICRNL;
        modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        set_modes(&modes);
        CANONICAL_BYTES.store(ioctl_fionread(io::stdin()).unwrap_or_default(), Ordering::Relaxed);
    }
}

/// A line of input that was typed in canonical mode.
pub(crate) struct Line {
    pub text: String,
    /// Whether it was terminated by Enter. If not, editing continues at the prompt.
    pub is_complete: bool,
}

/// Returns the next line that was typed in canonical mode, if there is one. Never blocks.
pub(crate) fn next() -> Option<Line> {
    let mut line = Vec::new();
    let mut is_complete = false;
    while !is_complete && CANONICAL_BYTES.load(Ordering::Relaxed) > 0 {
        let mut byte = [0];
        // Another reader may have consumed the input: a program under a lock, or `top`.
        let has_input = ioctl_fionread(io::stdin()).is_ok_and(|bytes| bytes > 0);
        if !has_input || read(io::stdin(), &mut byte) != Ok(1) {
            CANONICAL_BYTES.store(0, Ordering::Relaxed);
            break;
        }
        CANONICAL_BYTES.fetch_sub(1, Ordering::Relaxed);
        match byte[0] {
            b'\n' | b'\r' => is_complete = true,
            byte => line.push(byte),
        }
    }
    let text = strip_control_sequences(&line);
    (is_complete || !text.is_empty()).then_some(Line { text, is_complete })
}

/// Returns a line without control characters and escape sequences. These come from editing keys, which are meaningless
/// once the line has ended, and from the terminal's replies to queries of a program that ran under a lock.
///
/// An escape sequence is ESC followed by one character, `ESC [` or `ESC O` up to a letter, or `ESC ]` or `ESC P` up to
/// BEL or `ESC \`.
fn strip_control_sequences(line: &[u8]) -> String {
    let mut text = Vec::new();
    let mut rest = line.iter().copied();
    while let Some(byte) = rest.next() {
        match byte {
            0x1b => match rest.next() {
                Some(b'[' | b'O') => drop(rest.find(|byte| (0x40..=0x7e).contains(byte))),
                Some(b']' | b'P') => drop(rest.find(|byte| [0x07, b'\\'].contains(byte))),
                _ => {}
            },
            byte if byte.is_ascii_control() && byte != b'\t' => {}
            byte => text.push(byte),
        }
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// Restores the original terminal modes, if they were changed.
pub(crate) fn restore_modes() {
    ORIGINAL_MODES.lock().take().iter().for_each(set_modes);
}

/// Sets the terminal modes. Errors are ignored: they mean that the terminal is gone.
fn set_modes(modes: &Termios) {
    let _ = tcsetattr(io::stdin(), OptionalActions::Now, modes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_responses_are_stripped_from_typed_text() {
        let line = b"put\x1b[12;40R k\x1b]11;rgb:00/00\x07 \x1b[>41;0c\x1b]11;rgb:00\x1b\\caf\xc3\xa9\x7f\x1bOA";
        assert_eq!(strip_control_sequences(line), "put k café");
        assert_eq!(strip_control_sequences(b"a\x1b[1"), "a");
    }
}
