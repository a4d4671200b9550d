//! Builds each [`Command`] from its arguments and options. The command table refers to these functions.

use std::time::Duration;

use bytes::Bytes;
use glob::Pattern;

use super::args::{CommandArgs, path_from_bytes};
use super::{Command, GetOutput, Limit, UsageError};
use crate::api::top::{Grouping, Measure, Top};
use crate::client::{CopyOptions, Join, Keys, Moment, Scan, Watch};
use crate::shell::backup::BackupOptions;
use crate::shell::formats::Format;
use crate::shell::formats::table::Layout;
use crate::shell::formats::writer::Writer;
use crate::shell::import::ImportOptions;
use crate::shell::lexer::{Word, escape};
use crate::shell::spec;
use crate::shell::undo::UndoOptions;
use crate::shell::undo::key::UndoKeyOptions;
use crate::text;
use crate::types::{AskedBy, Increment};

/// The default and the minimum refresh interval of `top`.
const DEFAULT_TOP_INTERVAL: Duration = Duration::from_secs(1);
const MIN_TOP_INTERVAL: Duration = Duration::from_millis(100);

type ParseResult = Result<Command, UsageError>;

pub(crate) fn put(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Put {
        condition: args.condition()?,
        lifetime: args.lifetime()?,
        value: args.value_source()?,
        key: args.pop_key()?,
    })
}

pub(crate) fn get(args: &mut CommandArgs) -> ParseResult {
    if args.flag("--prefix") {
        if args.flag("--out") {
            return Err(args
                .usage_error("--out requires a key and cannot be used with --prefix".to_owned()));
        }
        return scan(args);
    }
    if args.arguments.is_empty() {
        return Err(args.usage_error("an argument is missing".to_owned()));
    }
    let show = match (args.flag("--meta"), args.value("--out")) {
        (true, Some(_)) => {
            return Err(args.usage_error("--meta and --out are mutually exclusive".to_owned()));
        }
        (true, None) => GetOutput::Meta,
        (false, Some(path)) => GetOutput::Out(path_from_bytes(path)),
        (false, None) => GetOutput::Value,
    };
    Ok(Command::Get { read: args.read_options()?, at: args.time()?, show, key: args.pop_key()? })
}

pub(crate) fn delete(args: &mut CommandArgs) -> ParseResult {
    Ok(match (args.value("--prefix"), args.arguments.is_empty()) {
        (Some(prefix), true) if !args.flag("--if-revision") => Command::DeletePrefix {
            prefix,
            confirmed: args.flag("--yes"),
            is_batched: args.flag("--batch"),
        },
        (Some(_), _) => {
            return Err(args
                .usage_error("--prefix cannot be combined with a key or a condition".to_owned()));
        }
        (None, _) if args.flag("--batch") => {
            return Err(args.usage_error("--batch requires --prefix".to_owned()));
        }
        (None, true) => return Err(args.usage_error("a key is missing".to_owned())),
        (None, false) => Command::Delete { condition: args.condition()?, key: args.pop_key()? },
    })
}

pub(crate) fn scan(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Scan {
        substring: args.value("--contains"),
        at: args.time()?,
        with_meta: args.flag("--meta"),
        limit: limit(args)?,
        scan: scan_range(args)?,
    })
}

pub(crate) fn usage(args: &mut CommandArgs) -> ParseResult {
    let delimiter = args.value("--delimiter").unwrap_or_else(|| b"/".to_vec());
    Ok(Command::Usage { limit: limit(args)?, at: args.time()?, scan: scan_range(args)?, delimiter })
}

fn scan_range(args: &mut CommandArgs) -> Result<Scan, UsageError> {
    if args.flag("--prefix") && !args.arguments.is_empty() {
        return Err(
            args.usage_error("the PREFIX argument and --prefix are mutually exclusive".to_owned())
        );
    }
    Ok(Scan {
        prefix: args.value("--prefix").unwrap_or_else(|| pop_argument(args)).into(),
        start: args.value("--start").map(Bytes::from),
        end: args.value("--end").map(Bytes::from),
        limit: None,
        reverse: args.flag("--reverse"),
        keys_only: args.flag("--keys-only"),
        cursor: None,
        read: args.read_options()?,
    })
}

pub(crate) fn ttl(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::TimeToLive { key: args.pop_key()? })
}

pub(crate) fn cas(args: &mut CommandArgs) -> ParseResult {
    let (new, old) = (pop_argument(args), pop_argument(args));
    Ok(Command::CompareAndSwap { key: args.pop_key()?, old, new })
}

pub(crate) fn add(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Add { increment: pop_increment(args)?, key: args.pop_key()? })
}

pub(crate) fn pop_increment(args: &mut CommandArgs) -> Result<Increment, UsageError> {
    let amount = pop_argument(args);
    let mut increment = Increment::by(args.integer("AMOUNT", &amount)?);
    let bound = |name| args.value(name).map(|word| args.integer(name, &word)).transpose();
    (increment.min, increment.max) = (bound("--min")?, bound("--max")?);
    Ok(args.duration("--ttl")?.map_or(increment, |ttl| increment.with_ttl(ttl)))
}

pub(crate) fn touch(args: &mut CommandArgs) -> ParseResult {
    let ttl = match (args.duration("--ttl")?, args.arguments.len()) {
        (Some(ttl), 1) => ttl,
        (None, 2) => {
            let word = args.pop_text()?;
            text::duration(&word)
                .map_err(|why| args.usage_error(format!("invalid duration {word:?}: {why}")))?
        }
        _ => return Err(args.usage_error("give one TTL, such as 30m".to_owned())),
    };
    Ok(Command::Touch { key: args.pop_key()?, ttl })
}

/// Parses `copy` and `rename`.
pub(crate) fn copy(args: &mut CommandArgs) -> ParseResult {
    let options =
        CopyOptions::default().overwrite(args.flag("--overwrite")).only_if(args.condition()?);
    Ok(Command::Copy {
        to: args.pop_key()?,
        from: args.pop_key()?,
        options,
        is_rename: args.spec.name == "rename",
    })
}

pub(crate) fn history(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::History {
        read: args.read_options()?,
        at: args.time()?,
        with_meta: args.flag("--meta"),
        limit: limit(args)?,
        key: args.pop_key()?,
    })
}

pub(crate) fn diff(args: &mut CommandArgs) -> ParseResult {
    let prefix = if args.arguments.len() == 3 { pop_argument(args) } else { Vec::new() };
    let to = Some(pop_moment(args)?).filter(|to| *to != Moment::At("now".to_owned()));
    Ok(Command::Diff { prefix, to, from: pop_moment(args)?, with_meta: args.flag("--meta") })
}

pub(crate) fn watch(args: &mut CommandArgs) -> ParseResult {
    let keys = match (args.value("--prefix"), args.arguments.is_empty()) {
        (Some(prefix), true) => Keys::Prefix(prefix.into()),
        (Some(_), false) => {
            return Err(args.usage_error("a key and --prefix are mutually exclusive".to_owned()));
        }
        (None, true) => return Err(args.usage_error("a key or --prefix is missing".to_owned())),
        (None, false) => Keys::One(args.pop_key()?.into()),
    };
    let from = args.number("--from")?;
    if from == Some(0) {
        return Err(args.usage_error("--from must be at least 1".to_owned()));
    }
    let watch = Watch { keys, from, previous: args.flag("--prev") };
    let with_meta = args.flag("--meta");
    match (args.flag("--initial"), from) {
        (false, _) => Ok(Command::Watch { watch, with_meta }),
        (true, None) => Ok(Command::WatchWithInitialKeys { watch, with_meta }),
        (true, Some(_)) => {
            Err(args.usage_error("--initial and --from are mutually exclusive".to_owned()))
        }
    }
}

pub(crate) fn lease(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Lease(args.lease()?))
}

pub(crate) fn elect(args: &mut CommandArgs) -> ParseResult {
    args.elect()
}

pub(crate) fn status(_: &mut CommandArgs) -> ParseResult {
    Ok(Command::Status)
}

pub(crate) fn doctor(_: &mut CommandArgs) -> ParseResult {
    Ok(Command::Doctor)
}

pub(crate) fn health(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Health { live: args.flag("--live") })
}

pub(crate) fn members(_: &mut CommandArgs) -> ParseResult {
    Ok(Command::Members)
}

pub(crate) fn join(args: &mut CommandArgs) -> ParseResult {
    let raft_addr = args.pop_text()?;
    let http_addr = args.value("--http-addr");
    Ok(Command::Join(Join {
        raft_addr,
        id: args.pop_text()?,
        http_addr: http_addr.map(|url| escape(&url)),
        nonvoter: args.flag("--nonvoter"),
        asked_by: AskedBy::Operator,
    }))
}

pub(crate) fn remove(args: &mut CommandArgs) -> ParseResult {
    let (except, is_forced) = (args.names("--except"), args.flag("--force"));
    match (args.value("--match"), args.arguments.is_empty()) {
        (None, true) => Err(args.usage_error("an ID or --match is missing".to_owned())),
        (None, false) if except.is_some() => {
            Err(args.usage_error("--except requires --match".to_owned()))
        }
        (None, false) => Ok(Command::Remove { id: args.pop_text()?, is_forced }),
        (Some(_), false) => {
            Err(args.usage_error("an ID and --match are mutually exclusive".to_owned()))
        }
        (Some(pattern), true) => {
            let text = escape(&pattern);
            let pattern = Pattern::new(&text).map_err(|why| {
                args.usage_error(format!("invalid pattern {text:?} for --match: {why}"))
            })?;
            Ok(Command::RemoveMatching { pattern, except: except.unwrap_or_default(), is_forced })
        }
    }
}

pub(crate) fn standalone(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Standalone { id: args.pop_text()? })
}

pub(crate) fn spare(args: &mut CommandArgs) -> ParseResult {
    match args.names("--order") {
        Some(order) if !order.is_empty() => Ok(Command::CheckRestartOrder { order }),
        _ => Err(args.usage_error("--order ID,ID,… is missing".to_owned())),
    }
}

pub(crate) fn transfer(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Transfer { id: args.pop_text()? })
}

pub(crate) fn backup(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Backup(BackupOptions {
        is_plain: args.flag("--plain"),
        is_raft_only: args.flag("--raft-only"),
        read: args.read_options()?,
        file: args.pop_file_arg(),
    }))
}

pub(crate) fn undo(args: &mut CommandArgs) -> ParseResult {
    let moment = args.time()?.map(Moment::At).or(args.number("--revision")?.map(Moment::Revision));
    let (is_confirmed, is_dry_run) = (args.flag("--yes"), args.flag("--dry-run"));
    match (args.value("--prefix"), args.arguments.is_empty()) {
        (None, false) if args.flag("--exact") => {
            Err(args.usage_error("--exact needs --prefix".into()))
        }
        (None, false) => {
            let key = args.pop_key()?;
            Ok(Command::UndoKey(UndoKeyOptions { key, moment, is_dry_run, is_confirmed }))
        }
        (Some(prefix), true) => {
            let moment =
                moment.ok_or_else(|| args.usage_error("give either --revision or --at".into()))?;
            let is_exact = args.flag("--exact");
            Ok(Command::Undo(UndoOptions { prefix, moment, is_exact, is_confirmed, is_dry_run }))
        }
        _ => {
            Err(args
                .usage_error("give either a key or --prefix; --prefix '' selects all keys".into()))
        }
    }
}

pub(crate) fn export(args: &mut CommandArgs) -> ParseResult {
    let prefix = args.value("--prefix").unwrap_or_default();
    let (chosen, file) = (file_format(args)?, args.pop_file_arg());
    let writer = match chosen.or(Format::of_file(&file)) {
        Some(Format::Csv) => Writer::Table { separator: "," },
        Some(Format::Tsv) => Writer::Table { separator: "\t" },
        // Scripts rely on JSON Lines in `all.json`.
        _ if chosen.is_none_or(|format| format == Format::JsonLines) => Writer::JsonLines,
        Some(Format::Json) => Writer::Object,
        _ => return Err(args.usage_error("export writes jsonl, json, csv or tsv".to_owned())),
    };
    let is_misnamed = chosen.is_none()
        && matches!(Format::of_file(&file), Some(Format::Yaml | Format::Env | Format::Properties));
    Ok(Command::Export { prefix, file, writer, is_misnamed })
}

pub(crate) fn import(args: &mut CommandArgs) -> ParseResult {
    let separator = match args.value("--separator").as_deref() {
        None => None,
        Some(b"tab" | b"\\t" | b"\t") => Some('\t'),
        Some(&[byte]) if byte.is_ascii_punctuation() && byte != b'"' => Some(char::from(byte)),
        Some(_) => {
            return Err(
                args.usage_error("--separator must be one punctuation mark, or tab".to_owned())
            );
        }
    };
    let has_header = match (args.flag("--header"), args.flag("--no-header")) {
        (true, true) => {
            return Err(
                args.usage_error("--header and --no-header are mutually exclusive".to_owned())
            );
        }
        (with, without) => (with || without).then_some(with),
    };
    Ok(Command::Import(ImportOptions {
        from_line: args.number("--from-line")?.unwrap_or(1),
        prefix: args.value("--prefix").unwrap_or_default(),
        format: file_format(args)?,
        layout: Layout { separator, has_header },
        is_dry_run: args.flag("--dry-run"),
        file: args.pop_file_arg(),
    }))
}

fn file_format(args: &CommandArgs) -> Result<Option<Format>, UsageError> {
    let Some(name) = args.value("--format").map(|name| escape(&name)) else { return Ok(None) };
    let unknown = || {
        args.usage_error(format!(
            "unknown format {name}; use jsonl, json, csv, tsv, env, properties, yaml or scan"
        ))
    };
    Format::from_name(&name).map(Some).ok_or_else(unknown)
}

pub(crate) fn compact(args: &mut CommandArgs) -> ParseResult {
    Ok(Command::Compact { wait: !args.flag("--no-wait") })
}

pub(crate) fn log_level(args: &mut CommandArgs) -> ParseResult {
    let filter = if args.arguments.is_empty() { None } else { Some(args.pop_text()?) };
    Ok(Command::LogLevel(filter))
}

pub(crate) fn help(args: &mut CommandArgs) -> ParseResult {
    if args.arguments.is_empty() {
        return Ok(Command::Help(None));
    }
    let name = args.pop_text()?;
    let spec = spec::find(&name).ok_or_else(|| UsageError::unknown(name))?;
    Ok(Command::Help(Some(spec.name)))
}

pub(crate) fn exit(_: &mut CommandArgs) -> ParseResult {
    Ok(Command::Exit)
}

pub(crate) fn top(args: &mut CommandArgs) -> ParseResult {
    let interval = args.duration("--every")?.unwrap_or(DEFAULT_TOP_INTERVAL);
    if interval < MIN_TOP_INTERVAL {
        return Err(args.usage_error(format!("--every must be at least {MIN_TOP_INTERVAL:?}")));
    }
    let once = args.flag("--once");
    let text = |name| args.value(name).map(|it| String::from_utf8_lossy(&it).into_owned());
    let Some(by) = text("--by") else {
        return match text("--sort") {
            Some(_) => Err(args.usage_error("--sort needs --by".to_owned())),
            None => Ok(Command::Top { once, interval }),
        };
    };
    let by = Grouping::from_name(&by)
        .ok_or_else(|| args.usage_error("--by must be user, client, prefix or key".to_owned()))?;
    let sort = text("--sort").unwrap_or(Measure::Time.name().to_owned());
    let sort = Measure::ALL.into_iter().find(|it| it.name() == sort);
    let sort =
        sort.ok_or_else(|| args.usage_error("--sort must be time, requests or bytes".to_owned()))?;
    if interval > Top::MAX_DURATION {
        let problem = format!("with --by, --every must be at most {:?}", Top::MAX_DURATION);
        return Err(args.usage_error(problem));
    }
    Ok(Command::TopBy(super::Ranking { by, sort, once, interval }))
}

/// Pops the last argument. Returns no bytes if none is left.
fn pop_argument(args: &mut CommandArgs) -> Vec<u8> {
    args.arguments.pop().map(|word: Word| word.bytes).unwrap_or_default()
}

fn limit(args: &CommandArgs) -> Result<Limit, UsageError> {
    if args.value("--limit").is_some_and(|limit| limit == b"all") {
        return Ok(Limit::AtMost(usize::MAX));
    }
    Ok(match args.number("--limit")? {
        None => Limit::Default,
        Some(0) => Limit::AtMost(usize::MAX),
        Some(limit) => Limit::AtMost(limit),
    })
}

/// Pops the last argument as a revision or a time. The server parses a time.
fn pop_moment(args: &mut CommandArgs) -> Result<Moment, UsageError> {
    let text = args.pop_text()?;
    match text.parse() {
        Ok(revision) => Ok(Moment::Revision(revision)),
        Err(_) if text == "now" || text.ends_with("ago") || text.contains(':') => Ok(Moment::At(text)),
        Err(_) => Err(args.usage_error(format!(
            "invalid revision {text:?}; give a number, or a time such as '5m ago' or 2026-12-24T09:30:00Z"
        ))),
    }
}
