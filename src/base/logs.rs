//! Logging: the output formats, and a filter that can be changed while a node runs.
//!
//! [`env_logger`] filters and formats records, but its filter is fixed once it is built. A [`LogSwitch`] therefore
//! forwards each record to the current logger, and builds a new logger for a new filter. Forwarding costs one pointer
//! load, and only for records within the filter's maximum level.
//!
//! A line about a request carries the request's id (see `frontend::trace`) and other fields after the message, each as
//! `name=value` without spaces. In the JSON format these fields become members of the object, so that consumers need
//! not parse the message.

mod rejections;
mod repeats;

use std::borrow::Cow;
use std::fmt;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use log::{LevelFilter, Log, Metadata, Record};
use serde_json::{Map, Value};

pub use self::rejections::RejectionLog;
use self::repeats::Repeats;
use crate::sync::Mutex;

/// The limits on a filter's length and number of directives. The filter is evaluated for every record.
pub const MAX_FILTER_BYTES: usize = 4 * 1024;
pub(crate) const MAX_DIRECTIVES: usize = 64;

/// The default directives, which a filter can override. The leading `warn` keeps warnings on if the filter names only
/// specific targets.
///
/// Dependencies get stricter levels, because they are verbose: openraft logs every step at info and every race that it
/// handles at warn, and actix logs every worker. openraft's `raft_inner` logs an error for each call that a shutdown
/// interrupts; its callers receive that error and report it if it matters.
const DEFAULT_DIRECTIVES: &str =
    "warn,openraft=error,openraft::raft::raft_inner=off,tracing=warn,actix_server=warn";

static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// A function that configures the log's destination and format.
type Setup = Box<dyn Fn(&mut env_logger::Builder) + Send + Sync>;

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

/// The requests that are written to the audit log, regardless of the general log level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audit {
    None,
    /// Changes of the cluster, users or roles; backups; and requests that were denied.
    #[default]
    Changes,
    All,
}

/// The log target of audit lines.
pub const AUDIT: &str = "conuredb::audit";

/// The reason why a filter is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    #[error("the filter is empty")]
    Empty,
    #[error("the filter has {len_bytes} bytes, which exceeds the limit of {MAX_FILTER_BYTES}")]
    TooLong { len_bytes: usize },
    #[error("the filter has {count} directives, which exceeds the limit of {MAX_DIRECTIVES}")]
    TooMany { count: usize },
    /// A word that should be a level is not one. `env_logger` would treat a misspelled level as a target and then log
    /// nothing, so here a bare word must be a level.
    #[error("unknown log level {word:?} at byte {at}")]
    NoLevel { word: String, at: usize },
    /// The word cannot be a log target, so the directive would have no effect.
    #[error(
        "invalid log target {word:?} at byte {at}: separate directives with commas, and give the default \
         level without a target, as in info,conuredb::http=debug"
    )]
    NoTarget { word: String, at: usize },
    #[error(
        "unexpected second / at byte {at}; only one is allowed, before the text that messages must contain"
    )]
    SecondSlash { at: usize },
}

/// Validates a filter: comma-separated directives of the form `level` or `target=level`, optionally followed by `/text`
/// that messages must contain.
pub(crate) fn check_filter(filter: &str) -> Result<(), FilterError> {
    normalize_filter(filter).map(drop)
}

/// Validates a filter and removes the whitespace around its words, which `env_logger` would treat as part of a target's
/// name.
fn normalize_filter(filter: &str) -> Result<String, FilterError> {
    if filter.trim().is_empty() {
        return Err(FilterError::Empty);
    }
    if filter.len() > MAX_FILTER_BYTES {
        return Err(FilterError::TooLong { len_bytes: filter.len() });
    }
    let (directives, pattern) = filter.split_once('/').unwrap_or((filter, ""));
    if let Some(at) = pattern.find('/') {
        return Err(FilterError::SecondSlash { at: directives.len() + 1 + at });
    }
    let count = directives.split(',').count();
    if count > MAX_DIRECTIVES {
        return Err(FilterError::TooMany { count });
    }
    let (mut at, mut target_error) = (0, None);
    let mut normalized = String::with_capacity(filter.len());
    for directive in directives.split(',') {
        let (target, level) = match directive.split_once('=') {
            Some((target, level)) => (Some(target.trim()), level),
            None => (None, directive),
        };
        let word = level.trim();
        if word.parse::<LevelFilter>().is_err() {
            let before = directive.len() - level.trim_start().len();
            return Err(FilterError::NoLevel { word: word.to_owned(), at: at + before });
        }
        if let Some(target) = target.filter(|target| !is_target(target)) {
            let before = directive.len() - directive.trim_start().len();
            let word = target.to_owned();
            target_error.get_or_insert(FilterError::NoTarget { word, at: at + before });
        }
        normalized += if at > 0 { "," } else { "" };
        normalized += &target.map(|target| format!("{target}=")).unwrap_or_default();
        normalized += word;
        at += directive.len() + 1;
    }
    match target_error {
        Some(error) => Err(error),
        None => Ok(normalized + &filter[directives.len()..]),
    }
}

/// Returns whether `name` can be a target. It must look like a module path, and not like a mistaken attempt to set the
/// default level, as in `level=info`.
fn is_target(name: &str) -> bool {
    let is_path_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"_:-.".contains(&byte);
    let is_general = ["level", "log_level"].contains(&name) || name.parse::<LevelFilter>().is_ok();
    !name.is_empty() && name.bytes().all(is_path_byte) && !is_general
}

/// A logger whose filter can be replaced at run time. Cheap to clone.
#[derive(Clone)]
pub struct LogSwitch(Arc<Shared>);

struct Shared {
    setup: Setup,
    current: ArcSwap<ActiveFilter>,
    /// Held while the filter is changed, so that the global maximum level stays consistent with it.
    changing: Mutex<()>,
    is_installed: AtomicBool,
    repeats: Repeats,
}

struct ActiveFilter {
    filter: String,
    logger: env_logger::Logger,
}

impl ActiveFilter {
    fn new(filter: &str, setup: &Setup) -> Result<ActiveFilter, FilterError> {
        let mut builder = env_logger::Builder::new();
        // Audit lines are enabled at any default level. A directive of the filter that names their target, such as
        // `conuredb::audit=off`, still takes precedence.
        builder.parse_filters(&format!(
            "{DEFAULT_DIRECTIVES},{AUDIT}=info,{}",
            normalize_filter(filter)?
        ));
        setup(&mut builder);
        Ok(ActiveFilter { filter: filter.to_owned(), logger: builder.build() })
    }
}

impl LogSwitch {
    /// Creates a logger that writes to standard error. It is not yet installed as the global logger.
    pub fn new(filter: &str, format: LogFormat) -> Result<LogSwitch, FilterError> {
        LogSwitch::to(filter, move |builder| set_format(builder, format, None))
    }

    /// Creates a logger with a custom destination or format. `setup` runs again for every new filter.
    pub fn to(
        filter: &str,
        setup: impl Fn(&mut env_logger::Builder) + Send + Sync + 'static,
    ) -> Result<LogSwitch, FilterError> {
        let setup: Setup = Box::new(setup);
        Ok(LogSwitch(Arc::new(Shared {
            current: ArcSwap::from_pointee(ActiveFilter::new(filter, &setup)?),
            setup,
            changing: Mutex::default(),
            is_installed: AtomicBool::new(false),
            repeats: Repeats::default(),
        })))
    }

    /// Installs this as the global logger, which can be done only once per process.
    pub fn install(&self) -> Result<(), log::SetLoggerError> {
        log::set_boxed_logger(Box::new(self.clone()))?;
        self.0.is_installed.store(true, Ordering::Release);
        log::set_max_level(self.0.current.load().logger.filter());
        Ok(())
    }

    /// Returns the current filter.
    pub fn filter(&self) -> String {
        self.0.current.load().filter.clone()
    }

    /// Replaces the filter. The change lasts until the process exits.
    pub fn set_filter(&self, filter: &str) -> Result<(), FilterError> {
        let active = ActiveFilter::new(filter, &self.0.setup)?;
        let max_level = active.logger.filter();
        let _changing = self.0.changing.lock();
        self.0.current.store(Arc::new(active));
        if self.0.is_installed.load(Ordering::Acquire) {
            log::set_max_level(max_level);
        }
        Ok(())
    }
}

impl fmt::Debug for LogSwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LogSwitch").field(&self.filter()).finish()
    }
}

impl Log for LogSwitch {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = public_target(metadata.target());
        self.0
            .current
            .load()
            .logger
            .enabled(&Metadata::builder().level(metadata.level()).target(&target).build())
    }

    fn log(&self, record: &Record<'_>) {
        let logger = &self.0.current.load().logger;
        let target = public_target(record.target());
        let metadata = Metadata::builder().level(record.level()).target(&target).build();
        if !logger.enabled(&metadata) {
            return;
        }
        let message = record.args().to_string();
        let text = crate::text::escape_controls(&message);
        let write = |args: fmt::Arguments<'_>| {
            logger.log(&Record::builder().metadata(metadata.clone()).args(args).build());
        };
        if record.level() > log::Level::Warn {
            return write(format_args!("{text}"));
        }
        #[allow(
            clippy::disallowed_methods,
            reason = "the log uses real time, as its timestamps do"
        )]
        let now = std::time::Instant::now();
        match self.0.repeats.admit(now, &text) {
            None => {}
            Some(0) => write(format_args!("{text}")),
            Some(count) => write(format_args!("{text} repeated={count}")),
        }
    }

    fn flush(&self) {}
}

/// Returns the target that the manual gives to a module: its path within `conuredb`, whichever crate compiles it.
fn public_target(target: &str) -> Cow<'_, str> {
    match target.split_once("::") {
        Some(("conure_base" | "conure_node" | "conure_shell", path)) => {
            format!("conuredb::{path}").into()
        }
        _ => target.into(),
    }
}

/// Sets the format of log lines. Each JSON line names `node`, if one is given.
pub fn set_format(builder: &mut env_logger::Builder, format: LogFormat, node: Option<String>) {
    match format {
        LogFormat::Text => builder.format_timestamp_millis(),
        LogFormat::Json => builder.format(move |out, record| json(out, record, node.as_deref())),
    };
}

/// Counts a line that was dropped because the log was not being read.
pub fn count_dropped_line() {
    DROPPED_LINES.fetch_add(1, Ordering::Relaxed);
}

/// Returns the number of lines that this process has dropped.
pub(crate) fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Ordering::Relaxed)
}

/// Formats a record as one JSON object.
fn json(
    out: &mut env_logger::fmt::Formatter,
    record: &Record<'_>,
    node: Option<&str>,
) -> io::Result<()> {
    let mut line = Map::new();
    let message = record.args().to_string();
    let (text, fields) = split_fields(&message);
    for (name, value) in fields {
        // A key such as `007` is not a number.
        let number =
            value.parse::<u64>().ok().filter(|_| !["key", "reads", "writes"].contains(&name));
        line.insert(name.to_owned(), number.map_or_else(|| value.into(), Value::from));
    }
    line.extend(node.map(|node| ("node".to_owned(), node.into())));
    line.insert("time".to_owned(), out.timestamp_millis().to_string().into());
    line.insert("level".to_owned(), record.level().as_str().into());
    line.insert("target".to_owned(), record.target().into());
    line.insert("message".to_owned(), text.into());
    writeln!(out, "{}", Value::Object(line))
}

/// Splits a message into its text and its trailing `name=value` fields.
fn split_fields(message: &str) -> (&str, Vec<(&str, &str)>) {
    let (mut text, mut fields) = (message, Vec::new());
    while let Some((before, last)) = text.rsplit_once(' ') {
        let Some((name, value)) = last.split_once('=') else { break };
        let is_name = !name.is_empty() && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        if !is_name {
            break;
        }
        fields.push((name, value));
        text = before;
    }
    (text, fields)
}

#[cfg(test)]
mod tests {
    use log::Level;

    use super::*;

    fn is_enabled(switch: &LogSwitch, target: &str, level: Level) -> bool {
        switch.enabled(&Metadata::builder().target(target).level(level).build())
    }

    #[test]
    fn calls_interrupted_by_a_raft_shutdown_are_not_logged_as_errors() {
        let switch = LogSwitch::new("info", LogFormat::Text).unwrap();
        assert!(!is_enabled(&switch, "openraft::raft::raft_inner", Level::Error));
        assert!(is_enabled(&switch, "openraft::core::raft_core", Level::Error));
    }

    #[test]
    fn targets_are_paths_within_conuredb_whichever_crate_logs() {
        let filter = "warn,conuredb::actors::raft::write=debug,conuredb::config=info";
        let switch = LogSwitch::new(filter, LogFormat::Text).unwrap();
        assert!(is_enabled(&switch, "conure_node::actors::raft::write::forward", Level::Debug));
        assert!(!is_enabled(&switch, "conure_node::actors::raft::read", Level::Debug));
        assert!(is_enabled(&switch, "conure_base::config", Level::Info));
        assert_eq!(public_target("conure_shell::shell::top"), "conuredb::shell::top");
        assert_eq!(public_target("openraft::core"), "openraft::core");
    }

    #[test]
    fn invalid_filter_reports_error_offset() {
        for good in
            ["info", "off", "warn,conuredb::http=debug", " info , a = trace ", "info/needle"]
        {
            assert_eq!(check_filter(good), Ok(()), "{good}");
        }
        let no_level = |word: &str, at| Err(FilterError::NoLevel { word: word.to_owned(), at });
        assert_eq!(check_filter("inof"), no_level("inof", 0));
        assert_eq!(check_filter("info,conuredb=trac"), no_level("trac", 14));
        assert_eq!(check_filter("info, ,warn"), no_level("", 6));
        assert_eq!(check_filter("conuredb=debug,openraft"), no_level("openraft", 15));
        assert_eq!(check_filter("a=b=info"), no_level("b=info", 2));
        let no_target = |word: &str, at| Err(FilterError::NoTarget { word: word.to_owned(), at });
        assert_eq!(check_filter("info;conuredb::http=debug"), no_target("info;conuredb::http", 0));
        assert_eq!(check_filter("warn, info conuredb=debug"), no_target("info conuredb", 6));
        assert_eq!(check_filter("level=info"), no_target("level", 0));
        assert_eq!(check_filter("a;b=info,c=loud"), no_level("loud", 11));
        assert_eq!(check_filter("info/a/b"), Err(FilterError::SecondSlash { at: 6 }));
        assert_eq!(check_filter(" "), Err(FilterError::Empty));
        assert!(check_filter(&"info,".repeat(MAX_DIRECTIVES)).is_err());
        let count = MAX_DIRECTIVES + 1;
        assert_eq!(
            check_filter(&vec!["info"; count].join(",")),
            Err(FilterError::TooMany { count })
        );
        let long = format!("info/{}", "x".repeat(MAX_FILTER_BYTES));
        assert_eq!(check_filter(&long), Err(FilterError::TooLong { len_bytes: long.len() }));
    }

    #[test]
    fn trailing_fields_are_split_from_message() {
        assert_eq!(
            split_fields("slow ms=12 key=a=b"),
            ("slow", vec![("key", "a=b"), ("ms", "12")])
        );
        assert_eq!(split_fields("x = 1, y=2"), ("x = 1,", vec![("y", "2")]));
        for plain in ["no facts", "a =1", "ends with A=1", "key=only", ""] {
            assert_eq!(split_fields(plain), (plain, vec![]), "{plain}");
        }
    }

    #[test]
    fn a_filter_that_names_only_targets_leaves_warnings_on() {
        let switch = LogSwitch::new("conuredb::http = debug", LogFormat::Text).unwrap();
        assert!(is_enabled(&switch, "conuredb::http::kv", Level::Debug), "spaces are ignored");
        assert!(is_enabled(&switch, "conuredb::storage", Level::Warn));
        assert!(!is_enabled(&switch, "conuredb::storage", Level::Info));
        switch.set_filter("conuredb::http=debug,off").unwrap();
        assert!(!is_enabled(&switch, "conuredb::storage", Level::Error));
    }

    #[test]
    fn a_new_filter_takes_effect_at_once_and_a_bad_one_changes_nothing() {
        let switch = LogSwitch::new("info", LogFormat::Text).unwrap();
        assert!(is_enabled(&switch, "conuredb::storage", Level::Info));
        assert!(!is_enabled(&switch, "conuredb::storage", Level::Debug));
        assert!(!is_enabled(&switch, "openraft::core", Level::Warn));
        switch.set_filter("warn,conuredb::storage=debug,openraft=info").unwrap();
        assert!(is_enabled(&switch, "conuredb::storage::kv", Level::Debug));
        assert!(!is_enabled(&switch, "conuredb::http", Level::Info));
        assert!(
            is_enabled(&switch, "openraft::core", Level::Info),
            "a filter overrides the defaults"
        );
        assert!(switch.set_filter("loud").is_err());
        assert_eq!(switch.filter(), "warn,conuredb::storage=debug,openraft=info");
    }
}
