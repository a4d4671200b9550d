//! Parsing and formatting of setting values.
//!
//! The environment and flags supply text; YAML supplies text, numbers, booleans and lists. Each parser accepts only
//! unambiguous input, and otherwise reports what it received. For example, YAML reads `node_id: 007` as the number 7,
//! so a text setting refuses numbers.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use bytesize::ByteSize;
use config::ValueKind;

use super::{Audit, Config, FollowerMode, HostPort, LogFormat, Secret, mask_credentials};
use crate::logs::{self, FilterError};
use crate::protections::ProtectionKind;
use crate::text::{self, DurationError, unquoted};
use crate::types::{Compression, is_node_name};

/// The problem with a value, phrased to follow the key: "is 0, outside the range 1 to 9".
pub(crate) type Problem = String;

/// Parses text, without surrounding whitespace or quotes. Empty text is an error.
pub(crate) fn text(raw: &ValueKind) -> Result<String, Problem> {
    match unquoted(literal(raw)?) {
        "" => Err("is empty".to_owned()),
        text => Ok(text.to_owned()),
    }
}

/// Returns the text unchanged.
pub(crate) fn literal(raw: &ValueKind) -> Result<&str, Problem> {
    match raw {
        ValueKind::String(text) => Ok(text),
        ValueKind::Nil => Err("has no value".to_owned()),
        ValueKind::Array(_) => Err("is a list".to_owned()),
        other => Err(format!("is {other} without quotes, which YAML does not read as a string")),
    }
}

/// Parses text with the `FromStr` implementation of `T`.
pub(crate) fn parsed<T: FromStr<Err: Display>>(raw: &ValueKind) -> Result<T, Problem> {
    let text = text(raw)?;
    text.parse().map_err(|why| format!("is {:?}: {why}", mask_credentials(&text)))
}

/// Parses an address to listen on, which may have port 0.
pub(crate) fn listener(raw: &ValueKind) -> Result<HostPort, Problem> {
    let text = text(raw)?;
    HostPort::parse_listener(&text)
        .map_err(|why| format!("is {:?}: {why}", mask_credentials(&text)))
}

/// Parses like `listener`, but returns `None` for the text `none`.
pub(crate) fn listener_or_none(raw: &ValueKind) -> Result<Option<HostPort>, Problem> {
    if text(raw)?.eq_ignore_ascii_case("none") { Ok(None) } else { listener(raw).map(Some) }
}

/// Parses a count or a byte size: 1048576, or 1MiB.
pub(crate) fn size<T: TryFrom<u64>>(
    raw: &ValueKind,
    range: RangeInclusive<u64>,
) -> Result<T, Problem> {
    let number = match raw {
        ValueKind::I64(number) => u64::try_from(*number).ok(),
        ValueKind::U64(number) => Some(*number),
        ValueKind::String(text) => parse_size(unquoted(text))?,
        ValueKind::Float(number) => {
            return Err(format!(
                "is {number} with a decimal point or an exponent, which is not an integer"
            ));
        }
        _ => text(raw).map(|_| None)?,
    };
    let number = number.ok_or_else(|| format!("is {raw}, which is not a non-negative integer"))?;
    let fits = if range.contains(&number) { T::try_from(number).ok() } else { None };
    fits.ok_or_else(|| {
        format!("is {number}, outside the range {} to {}", range.start(), range.end())
    })
}

/// Parses a size within `range`, or 0, which has a special meaning.
pub(crate) fn size_or_zero<T: TryFrom<u64>>(
    raw: &ValueKind,
    range: RangeInclusive<u64>,
) -> Result<T, Problem> {
    size(raw, 0..=0).or_else(|_| size(raw, range))
}

/// Parses a size with an optional unit. Returns `None` if it does not begin with a digit, or is less than one byte without being 0.
pub fn parse_size(text: &str) -> Result<Option<u64>, Problem> {
    // Text from a web page may have a non-breaking space before the unit.
    let text = text.trim_prefix('+').replace(char::is_whitespace, " ");
    let is_digit = |character: char| character.is_ascii_digit();
    if !text.starts_with(is_digit) || text.ends_with(is_digit) {
        return Ok(text.parse().ok());
    }
    let invalid =
        |_| format!("is {text}, which is not a number with a unit such as KiB, MiB, GiB or TiB");
    let bytes = text.parse::<ByteSize>().map_err(invalid)?.as_u64();
    if bytes == u64::MAX {
        return Err(format!("is {text}, which is too large"));
    }
    // A size of 0 often means "no limit".
    Ok(Some(bytes).filter(|bytes| *bytes > 0 || !text.contains(|it| matches!(it, '1'..='9'))))
}

pub(crate) fn duration(
    raw: &ValueKind,
    range: RangeInclusive<Duration>,
) -> Result<Duration, Problem> {
    if let ValueKind::I64(number) = raw {
        return Err(format!("is {number} without a unit"));
    }
    let text = text(raw)?;
    let duration = text::duration(&text)
        .map_err(|why| format!("has the invalid duration {text:?} ({why})"))?;
    match range.contains(&duration) {
        true => Ok(duration),
        false => Err(format!(
            "is {text}, outside the range {} to {}",
            humantime::format_duration(*range.start()),
            humantime::format_duration(*range.end())
        )),
    }
}

/// Parses a maximum age, or zero for unlimited.
///
/// Other settings refuse the unit `M`, which could mean minutes or months. This is the only setting whose range
/// includes months, so existing configurations may use `30M`. It is therefore accepted as months, with a warning.
pub(crate) fn age(
    raw: &ValueKind,
    range: RangeInclusive<Duration>,
    warnings: &mut Vec<Problem>,
) -> Result<Duration, Problem> {
    let input = text(raw).unwrap_or_default();
    if text::duration(&input) == Err(DurationError::Ambiguous)
        && let Ok(age) = humantime::parse_duration(&input)
        && range.contains(&age)
    {
        warnings.push(format!(
            "is {input}, where M means months: write {}s for the same duration, or m for minutes",
            age.as_secs()
        ));
        return Ok(age);
    }
    match duration(raw, Duration::ZERO..=*range.end())? {
        Duration::ZERO => Ok(Duration::ZERO),
        _ => duration(raw, range),
    }
}

pub(crate) fn boolean(raw: &ValueKind) -> Result<bool, Problem> {
    match raw {
        ValueKind::Boolean(yes) => Ok(*yes),
        // Case-insensitive, since YAML also accepts `True`.
        ValueKind::String(text) if unquoted(text).eq_ignore_ascii_case("true") => Ok(true),
        ValueKind::String(text) if unquoted(text).eq_ignore_ascii_case("false") => Ok(false),
        _ => Err(format!("is {raw}, which is not a boolean")),
    }
}

/// Parses a YAML list or comma-separated text.
pub(crate) fn list<T: FromStr<Err: Display>>(raw: &ValueKind) -> Result<Vec<T>, Problem> {
    match raw {
        ValueKind::Array(items) => items.iter().map(|item| parsed(&item.kind)).collect(),
        _ => text(raw)?
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty())
            .map(|item| parsed(&ValueKind::String(item.to_owned())))
            .collect(),
    }
}

/// Parses a node name, which appears in URLs, log lines, metric labels and the peer handshake.
pub(crate) fn node_name(raw: &ValueKind) -> Result<String, Problem> {
    let name = text(raw)?;
    match is_node_name(&name) {
        true => Ok(name),
        false => Err(format!("is {name:?}")),
    }
}

/// Parses a size and clamps it to `max`, with a warning.
pub(crate) fn clamped_size(
    raw: &ValueKind,
    range: RangeInclusive<u64>,
    max: usize,
    warnings: &mut Vec<Problem>,
) -> Result<usize, Problem> {
    let size: usize = size(raw, range)?;
    if size > max {
        warnings.push(format!("is {size}, but values above {max} have no effect; using {max}"));
    }
    Ok(size.min(max))
}

/// Parses a log filter. A filter with an invalid target would leave the log nearly empty, so it is replaced by the
/// default, with a warning.
pub(crate) fn log_filter(raw: &ValueKind, warnings: &mut Vec<Problem>) -> Result<String, Problem> {
    let filter = text(raw)?;
    match logs::check_filter(&filter) {
        Ok(()) => Ok(filter),
        Err(error @ FilterError::NoTarget { .. }) => {
            let default = Config::default().log_level;
            warnings.push(format!("is {filter:?}: {error}; using {default}"));
            Ok(default)
        }
        Err(error) => Err(format!("is {filter:?}: {error}")),
    }
}

/// Parses a program and its arguments, quoted as for a shell.
pub(crate) fn command(raw: &ValueKind) -> Result<String, Problem> {
    let command = literal(raw)?;
    match shlex::split(command).as_deref() {
        None => Err("has an unclosed quote".to_owned()),
        Some([]) => Err("is empty".to_owned()),
        Some(_) => Ok(command.to_owned()),
    }
}

pub(crate) fn follower_mode(raw: &ValueKind) -> Result<FollowerMode, Problem> {
    match text(raw)?.to_ascii_lowercase().as_str() {
        "forward" => Ok(FollowerMode::Forward),
        "redirect" => Ok(FollowerMode::Redirect),
        other => Err(format!("is {other:?}")),
    }
}

pub(crate) fn log_format(raw: &ValueKind) -> Result<LogFormat, Problem> {
    match text(raw)?.to_ascii_lowercase().as_str() {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        other => Err(format!("is {other:?}")),
    }
}

pub(crate) fn audit(raw: &ValueKind) -> Result<Audit, Problem> {
    match text(raw)?.to_ascii_lowercase().as_str() {
        "none" => Ok(Audit::None),
        "changes" => Ok(Audit::Changes),
        "all" => Ok(Audit::All),
        other => Err(format!("is {other:?}")),
    }
}

pub(crate) fn compression(raw: &ValueKind) -> Result<Compression, Problem> {
    // YAML 1.1 tools, such as Helm and Ansible, rewrite `off` to `false`.
    if matches!(boolean(raw), Ok(false)) {
        return Ok(Compression::Off);
    }
    let name = text(raw)?;
    let found = Compression::ALL.iter().find(|it| it.name().eq_ignore_ascii_case(&name));
    found.copied().ok_or_else(|| format!("is {name:?}"))
}

/// Parses a secret. No error message contains the text, even if it is invalid.
pub(crate) fn secret(raw: &ValueKind) -> Result<Secret, Problem> {
    match raw {
        ValueKind::String(text) if !text.is_empty() => Ok(Secret::new(text.as_str())),
        ValueKind::String(_) | ValueKind::Nil => Err("is empty".to_owned()),
        _ => Err("is not quoted text".to_owned()),
    }
}

/// Parses a password hash. A password that was put in its place is not repeated.
pub(crate) fn password_hash(raw: &ValueKind) -> Result<Secret, Problem> {
    let hash = secret(raw)?;
    let is_hash =
        str::from_utf8(hash.expose()).is_ok_and(|text| argon2::PasswordHash::new(text).is_ok());
    if is_hash { Ok(hash) } else { Err("is not a password hash".to_owned()) }
}

/// Formatting as YAML that the parsers above read back as the same value.
pub(crate) trait Yaml {
    fn yaml(&self) -> String;
}

/// Quotes a value as a JSON string, which is also a YAML string and cannot be read as another type.
fn quoted(value: impl Display) -> String {
    serde_json::Value::String(value.to_string()).to_string()
}

impl Yaml for String {
    fn yaml(&self) -> String {
        quoted(self)
    }
}

impl Yaml for PathBuf {
    fn yaml(&self) -> String {
        quoted(self.display())
    }
}

impl Yaml for HostPort {
    fn yaml(&self) -> String {
        quoted(self)
    }
}

impl Yaml for super::HttpAddr {
    fn yaml(&self) -> String {
        quoted(self)
    }
}

impl Yaml for super::HostName {
    fn yaml(&self) -> String {
        quoted(self)
    }
}

impl Yaml for ProtectionKind {
    fn yaml(&self) -> String {
        self.to_string()
    }
}

impl Yaml for super::WebOrigin {
    fn yaml(&self) -> String {
        quoted(self)
    }
}

impl<T: Yaml> Yaml for Option<T> {
    fn yaml(&self) -> String {
        self.as_ref().map_or_else(|| quoted("none"), Yaml::yaml)
    }
}

impl<T: Yaml> Yaml for Vec<T> {
    fn yaml(&self) -> String {
        let items: Vec<String> = self.iter().map(Yaml::yaml).collect();
        format!("[{}]", items.join(", "))
    }
}

impl Yaml for Duration {
    fn yaml(&self) -> String {
        humantime::format_duration(*self).to_string()
    }
}

impl Yaml for u64 {
    fn yaml(&self) -> String {
        self.to_string()
    }
}

impl Yaml for usize {
    fn yaml(&self) -> String {
        self.to_string()
    }
}

impl Yaml for bool {
    fn yaml(&self) -> String {
        self.to_string()
    }
}

impl Yaml for FollowerMode {
    fn yaml(&self) -> String {
        match self {
            FollowerMode::Forward => "forward".to_owned(),
            FollowerMode::Redirect => "redirect".to_owned(),
        }
    }
}

impl Yaml for Audit {
    fn yaml(&self) -> String {
        match self {
            Audit::None => "none".to_owned(),
            Audit::Changes => "changes".to_owned(),
            Audit::All => "all".to_owned(),
        }
    }
}

impl Yaml for Compression {
    fn yaml(&self) -> String {
        self.name().to_owned()
    }
}

impl Yaml for LogFormat {
    fn yaml(&self) -> String {
        match self {
            LogFormat::Text => "text".to_owned(),
            LogFormat::Json => "json".to_owned(),
        }
    }
}
