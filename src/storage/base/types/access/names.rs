//! The names of users and roles. They take what the common name of a certificate can contain.

/// The maximum length of a name. A common name has up to 64 characters of up to four bytes.
pub const MAX_ACCOUNT_NAME_BYTES: usize = 256;

/// The rule of [`is_account_name`], for error messages.
pub const ACCOUNT_NAME_RULE: &str = "1 to 256 bytes of text without control characters or surrounding spaces, other than @node and @admin-token";

/// Returns whether a user or a role may have this name. A valid name is safe to print on a terminal.
pub fn is_account_name(name: &str) -> bool {
    // The replacement character stands for what could not be read, so such a name must match no user.
    let is_allowed =
        |it: char| crate::text::is_displayable(it) && it != char::REPLACEMENT_CHARACTER;
    (1..=MAX_ACCOUNT_NAME_BYTES).contains(&name.len())
        // `admin` with a space would look like the built-in role.
        && name.trim() == name
        && name.chars().all(is_allowed)
        && !["@node", "@admin-token"].contains(&name)
}
