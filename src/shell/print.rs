//! Human-readable output: values escaped for a terminal, tables, and coloured errors.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, UNIX_EPOCH};

use reedline::Color;

use super::exit::Failure;
use super::lexer::{escape, is_safe};
use super::membership::are_replicas;
use super::output::Output;
use super::{columns, json};
use crate::api::cluster::{CompressionStatus, REPLICA_ROLE};
use crate::api::health::ClusterHealth;
use crate::client::{Event, Item, LeaseInfo, Member, Members, Status, Version};
use crate::text::escape_controls;

/// Maximum bytes of a value that `get` shows on a terminal.
const MAX_SHOWN_VALUE_BYTES: usize = 64 * 1024;
/// Maximum bytes of a value that one line of a listing, such as `scan`, shows on a terminal.
const MAX_SHOWN_LINE_BYTES: usize = 200;

/// Formats a value for a terminal: text as it is, binary data escaped and followed by its length.
pub(crate) fn value(bytes: &[u8]) -> String {
    let shown = truncate(bytes, MAX_SHOWN_VALUE_BYTES);
    let safe = |text: &str| text.chars().all(|c| is_safe(c) || c == '\n' || c == '\t');
    let mut text = match std::str::from_utf8(shown) {
        Ok(text) if safe(text) => text.to_owned(),
        _ => {
            let mut text = escape(shown);
            write!(text, "\n({} bytes of binary data; save them with `--out FILE`)", bytes.len())
                .expect(INFALLIBLE_WRITE);
            text
        }
    };
    if shown.len() < bytes.len() {
        write!(text, "\n… ({} bytes in total; save them with `--out FILE`)", bytes.len())
            .expect(INFALLIBLE_WRITE);
    }
    if !text.ends_with('\n') {
        text.push('\n');
    }
    text
}

/// The form of a listing's lines.
#[derive(Clone, Copy, Default)]
pub(crate) struct LineStyle {
    pub is_terminal: bool,
    /// Whether the time and the user precede the value.
    pub with_meta: bool,
}

impl LineStyle {
    fn push_meta(self, line: &mut String, time_ms: Option<u64>, user: Option<&str>) {
        if self.with_meta {
            line.extend(meta_cells(time_ms, user).iter().flat_map(|cell| ["\t", cell]));
        }
    }
}

/// Returns the time and the user of a version, each a dash if it is unknown.
fn meta_cells(time_ms: Option<u64>, user: Option<&str>) -> [String; 2] {
    [time_ms.map(time), user.map(|user| escape(user.as_bytes()))]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

/// Formats a time in UTC, as `--at` takes it.
fn time(unix_ms: u64) -> String {
    /// RFC 3339 ends with the year 9999.
    const MAX_MS: u64 = 253_402_300_799_999;
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(MAX_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Formats a line of a scan. On a terminal, a long value is truncated and followed by its length.
pub(crate) fn item(item: &Item, style: LineStyle) -> String {
    let (mut line, terminal) = (escape(&item.key), style.is_terminal);
    style.push_meta(&mut line, item.time_ms, item.user.as_deref());
    push_value(&mut line, item.value.as_deref(), terminal);
    line.push('\n');
    line
}

/// Returns the cells of a scan row: the key, the time and the user if wanted, and the value if there is one.
pub(crate) fn item_cells(item: &Item, with_meta: bool) -> Vec<String> {
    let mut cells = vec![escape(&item.key)];
    if with_meta {
        cells.extend(meta_cells(item.time_ms, item.user.as_deref()));
    }
    cells.extend(item.value.as_deref().map(cell));
    cells
}

/// Returns the cells of a history row: the revision, the kind of change, its time and user, and the value if there is one.
pub(crate) fn version_cells(version: &Version) -> Vec<String> {
    let mut cells = vec![version.revision.to_string(), version.kind.name().to_owned()];
    cells.extend(meta_cells(version.time_ms, version.user.as_deref()));
    cells.extend(version.value.as_deref().map(cell));
    cells
}

/// Formats a value for a table cell.
fn cell(value: &[u8]) -> String {
    let mut text = String::new();
    push_escaped(&mut text, value, true);
    text
}

/// Formats a line of a history.
pub(crate) fn version(version: &Version, style: LineStyle) -> String {
    let kind = version.kind.name();
    let mut line = format!("{}\t{kind}", version.revision);
    style.push_meta(&mut line, version.time_ms, version.user.as_deref());
    push_value(&mut line, version.value.as_deref(), style.is_terminal);
    line.push('\n');
    line
}

/// Appends a tab and the value to a line, if there is a value.
fn push_value(line: &mut String, value: Option<&[u8]>, terminal: bool) {
    if let Some(value) = value {
        line.push('\t');
        push_escaped(line, value, terminal);
    }
}

/// Appends an escaped value. On a terminal, a long value is truncated and followed by its length.
fn push_escaped(line: &mut String, value: &[u8], terminal: bool) {
    let shown = if terminal { truncate(value, MAX_SHOWN_LINE_BYTES) } else { value };
    line.push_str(&escape(shown));
    if shown.len() < value.len() {
        write!(line, "… ({} bytes)", value.len()).expect(INFALLIBLE_WRITE);
    }
}

/// Formats a watch event: revision, kind of change, key, the value if there is one, and finally the previous value if
/// it was requested.
pub(crate) fn event(event: &Event, style: LineStyle) -> String {
    let (Event { kind, item, previous }, terminal) = (event, style.is_terminal);
    let mut line = format!("{}\t{}\t{}", item.mod_revision, kind.name(), escape(&item.key));
    style.push_meta(&mut line, item.time_ms, item.user.as_deref());
    push_value(&mut line, item.value.as_deref(), terminal);
    if let Some(value) = previous.as_ref().and_then(|previous| previous.value.as_deref()) {
        line.push_str("\twas");
        push_value(&mut line, Some(value), terminal);
    }
    line.push('\n');
    line
}

/// Returns the first `max_bytes` bytes, or fewer to avoid splitting a character.
fn truncate(bytes: &[u8], max_bytes: usize) -> &[u8] {
    if bytes.len() <= max_bytes {
        return bytes;
    }
    let begins_character = |at: &usize| bytes[*at] & 0xc0 != 0x80;
    let at = (max_bytes - 3..=max_bytes).rev().find(begins_character).unwrap_or(max_bytes);
    &bytes[..at]
}

/// Formats the metadata of a key, for `get --meta`.
pub(crate) fn record(item: &Item) -> String {
    let value = item.value.as_deref().unwrap_or_default();
    let optional = [
        ("lease", item.lease.map(|id| id.to_string())),
        ("time", item.time_ms.map(time)),
        ("user", item.user.as_ref().map(|user| escape(user.as_bytes()))),
    ];
    let line = |(name, text): (&str, Option<String>)| Some(format!("{name:<17}{}\n", text?));
    let optional = String::from_iter(optional.into_iter().filter_map(line));
    format!(
        "key              {}\ncreate_revision  {}\nmod_revision     {}\nversion          {}\nbytes            {}\n{optional}",
        escape(&item.key),
        item.create_revision,
        item.mod_revision,
        item.version,
        value.len()
    )
}

pub(crate) fn status(status: &Status) -> String {
    let unknown = || "(unknown)".to_owned();
    let leader = status.leader_id.clone().or_else(|| Some(status.leader.clone()));
    let mut rows = vec![
        ("node", status.node_id.clone()),
        ("role", status.role.clone()),
        ("leader", leader.filter(|leader| !leader.is_empty()).unwrap_or_else(unknown)),
        ("term", status.term.to_string()),
        ("commit index", status.commit_index.to_string()),
        ("applied index", status.applied_index.to_string()),
        ("revision", status.revision.to_string()),
        ("oldest kept", status.oldest_revision.to_string()),
    ];
    if status.role == REPLICA_ROLE {
        rows.retain(|(name, _)| {
            !["leader", "term", "commit index", "applied index"].contains(name)
        });
    }
    rows.extend(status.cluster_id.clone().map(|id| ("cluster", id)));
    rows.push(("version", status.version.clone()));
    let compacting = match (status.compacting, status.compactions) {
        (true, _) => ", being compacted".to_owned(),
        (false, 0) => String::new(),
        (false, 1) => ", compacted once since the node started".to_owned(),
        (false, times) => format!(", compacted {times} times since the node started"),
    };
    rows.push((
        "database",
        format!("{} bytes, {} of them in use{compacting}", status.db_bytes, status.db_bytes_live),
    ));
    rows.iter().map(|(name, value)| format!("{name:<13}  {}\n", escape(value.as_bytes()))).collect()
}

/// Formats the line of `status` about compression, if the node reports it.
pub(super) fn compression(status: Option<&CompressionStatus>) -> String {
    let Some(status) = status else { return String::new() };
    let mut line = status.setting.clone();
    if let Some(ratio) = status.ratio {
        line += &format!(
            ", ratio {ratio:.2} ({} bytes stored as {})",
            status.plain_bytes, status.stored_bytes
        );
    }
    match (status.dictionaries, status.setting == "dictionary") {
        (0, true) => line += ", no dictionary yet",
        (0, false) | (1, true) => {}
        (1, false) => line += ", 1 dictionary left",
        (count, _) => line += &format!(", {count} dictionaries"),
    }
    if let Some(error) = &status.error {
        line += &format!("; the last compaction left some values as they were: {error}");
    }
    format!("{:<13}  {}\n", "compression", escape(line.as_bytes()))
}

/// Describes the state of a KVS node, if it reports one.
pub(super) fn state_of(name: &str, health: Option<&ClusterHealth>) -> Option<String> {
    let member = health?.members.iter().find(|member| member.id == name)?;
    let state = member.state.as_ref()?;
    Some(match &member.waiting_for[..] {
        [] => state.clone(),
        awaited => format!("{state} for {}", awaited.join(", ")),
    })
}

/// Formats the line of `status` with the result of [`state_of`].
pub(super) fn state(state: Option<String>) -> String {
    state.map(|it| format!("{:<13}  {}\n", "state", escape(it.as_bytes()))).unwrap_or_default()
}

/// The note on a member whose disk is full.
pub(super) const DISK_FULL: &str = "disk full";

/// Formats the line of `status` that names the members whose disk is full, if there are any.
pub(super) fn full_disks(members: &[String]) -> String {
    if members.is_empty() {
        return String::new();
    }
    format!("{DISK_FULL:<13}  {}\n", escape(members.join(", ").as_bytes()))
}

/// Formats the members as a table, with the reason for each that does not respond.
pub(crate) fn members(members: &Members, probe_errors: &[Option<String>]) -> String {
    let text = |text: &str| escape(text.as_bytes());
    let row = |(member, probe_error): (&Member, &Option<String>)| -> Vec<String> {
        let Member { id, address, http_address, suffrage } = member;
        let leader = members.is_led_by(member).then_some("leader");
        let state: Vec<&str> = leader.into_iter().chain(probe_error.as_deref()).collect();
        if are_replicas(members) {
            return vec![text(id), text(address), text(&state.join(", "))];
        }
        vec![text(id), text(address), text(http_address), text(suffrage), text(&state.join(", "))]
    };
    let rows: Vec<Vec<String>> = members.servers.iter().zip(probe_errors).map(row).collect();
    if are_replicas(members) {
        return columns::table(&["NODE", "ADDRESS", ""], &rows);
    }
    columns::table(&["NODE", "RAFT", "HTTP", "SUFFRAGE", ""], &rows)
}

/// Formats leases, one per line: id, granted TTL, remaining TTL, number of keys.
pub(crate) fn leases(leases: &[LeaseInfo]) -> String {
    let line = |lease: &LeaseInfo| {
        let [ttl, left] = [lease.ttl, lease.left].map(humantime::format_duration);
        format!("{}\tttl {ttl}\tleft {left}\tkeys {}\n", lease.id, lease.keys)
    };
    leases.iter().map(line).collect()
}

/// Prints a failure to standard error, with its line number if it has one. A broken pipe is not reported, nor is
/// the exit code of `doctor` in a script.
pub(crate) fn failure(failure: &Failure, line: Option<u64>, output: Option<Output>) {
    if failure.is_broken_pipe() || line.is_some() && matches!(failure, Failure::Program { .. }) {
        return;
    }
    if output == Some(Output::Json) {
        return note(&json::failure(failure, line).to_string());
    }
    let location = line.map(|line| format!("line {line}: ")).unwrap_or_default();
    write_error(&format!(
        "{} {location}{}",
        paint(Color::Red, "error:"),
        sanitize(&failure.to_string())
    ));
    if let Some(hint) = failure.next_step() {
        write_error(&format!("{} {}", paint(Color::Cyan, "hint:"), escape_controls(hint)));
    }
}

/// Prints a message to standard error.
pub(crate) fn note(text: &str) {
    write_error(&escape_controls(text));
}

/// Prints text that may contain the shell's own escape sequences.
pub(super) fn write_error(text: &str) {
    // If standard error is closed, there is nowhere to report that.
    let _ = writeln!(io::stderr(), "{text}");
}

/// Formats a number with a noun in the singular or plural.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Warns if `prefix` ends in `*`, which users may take for a wildcard.
pub(crate) fn note_wildcard(prefix: &[u8]) {
    if let Some(literal_prefix) = prefix.strip_suffix(b"*") {
        let literal_prefix = super::lexer::quote(literal_prefix);
        note(&format!(
            "note: * is not a wildcard; use --prefix {literal_prefix} for all keys with that prefix"
        ));
    }
}

pub(crate) fn welcome() {
    note(&format!(
        "conuresh {}. Type `help` to list the commands, or press Ctrl-D to exit.",
        env!("CARGO_PKG_VERSION")
    ));
}

/// Replaces the characters in a server's text that could control a terminal, keeping newlines.
pub(super) fn sanitize(text: &str) -> String {
    text.chars().map(|c| if is_safe(c) || c == '\n' { c } else { '\u{fffd}' }).collect()
}

/// Escapes whatever could control a terminal in output that was meant for a file.
pub(super) fn for_terminal(bytes: &[u8]) -> String {
    escape_controls(&String::from_utf8_lossy(bytes).replace("\r\n", "\n")).into_owned()
}

/// Returns whether the user has disabled colours (<https://no-color.org>).
pub(crate) fn no_color() -> bool {
    std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
}

/// Colours the text if standard error is a terminal and colours are not disabled.
fn paint(color: Color, text: &str) -> String {
    match io::stderr().is_terminal() && !no_color() {
        true => color.bold().paint(text).to_string(),
        false => text.to_owned(),
    }
}

const INFALLIBLE_WRITE: &str = "writing to a String cannot fail";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_value_is_escaped_with_its_length() {
        assert_eq!(value(b"two\nlines"), "two\nlines\n");
        assert_eq!(value(b"ends\n"), "ends\n");
        assert_eq!(value(b""), "\n");
        assert_eq!(
            value(b"\x1b[2J\xff"),
            "\\x1b[2J\\xff\n(5 bytes of binary data; save them with `--out FILE`)\n"
        );
    }

    #[test]
    fn long_value_is_truncated_at_character_boundary() {
        let long = "é".repeat(MAX_SHOWN_VALUE_BYTES);
        let shown = value(long.as_bytes());
        assert!(shown.starts_with("éé") && !shown.contains('\\'));
        assert!(
            shown.ends_with("(131072 bytes in total; save them with `--out FILE`)\n"),
            "{}",
            &shown[shown.len() - 80..]
        );
        assert_eq!(truncate("aé".as_bytes(), 3), "aé".as_bytes());
        let text = format!("{}é", "a".repeat(9));
        assert_eq!(truncate(text.as_bytes(), 10), b"aaaaaaaaa");
    }

    #[test]
    fn status_shows_oldest_revision_and_compactions() {
        let node_status = Status { db_bytes: 8192, db_bytes_live: 4096, ..Status::default() };
        let last = |node_status: &Status| status(node_status).lines().last().map(str::to_owned);
        assert_eq!(
            last(&node_status).as_deref(),
            Some("database       8192 bytes, 4096 of them in use")
        );
        let node_status = Status { compactions: 2, oldest_revision: 7, ..node_status };
        assert!(
            last(&node_status)
                .is_some_and(|line| line.ends_with("compacted 2 times since the node started"))
        );
        assert!(status(&node_status).contains("\noldest kept    7\n"));
        let node_status = Status { compacting: true, ..node_status };
        assert!(last(&node_status).is_some_and(|line| line.ends_with("in use, being compacted")));
    }

    #[test]
    fn scan_prints_one_line_per_key() {
        let item_with = |value: &[u8]| Item {
            key: "a\tb".into(),
            value: Some(value.to_vec().into()),
            time_ms: Some(1_500),
            ..Item::default()
        };
        let (plain, with_meta) =
            (LineStyle::default(), LineStyle { with_meta: true, ..Default::default() });
        let terminal = LineStyle { is_terminal: true, ..plain };
        assert_eq!(item(&item_with(b"x"), with_meta), "a\\tb\t1970-01-01T00:00:01.500Z\t-\tx\n");
        assert_eq!(item(&item_with(b"x\ny"), plain), "a\\tb\tx\\ny\n");
        assert_eq!(
            item(&item_with(&[b'v'; 300]), terminal),
            format!("a\\tb\t{}… (300 bytes)\n", "v".repeat(200))
        );
        assert_eq!(item(&item_with(&[b'v'; 300]), plain), format!("a\\tb\t{}\n", "v".repeat(300)));
        assert_eq!(item(&Item { value: None, ..item_with(b"") }, terminal), "a\\tb\n");
    }
}
