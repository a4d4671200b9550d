//! `import`: keys and values from lines of JSON, or from what another store has exported.
//!
//! Lines go in transactions, each under a name by which a retry is known. A batch is stored whole or not at all, one after
//! the other; so an import that stops says from which line to go on, and one that is done again from the start stores
//! the same again. What a server does not take in one transaction goes in halves, at last as single puts. A server
//! that takes no transactions gets the puts of a batch side by side: their keys differ.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::{TryStreamExt, stream};
use serde_json::json;

use super::exit::Failure;
use super::files::{FileArg, InFile};
use super::line::Line;
use super::print;
use super::progress::Progress;
use super::run::{Mode, Session};
use crate::client::ClientError;
use crate::text::{self, NotText};
use crate::types::{Condition, Key, Lifetime, Txn, TxnOp};

/// Puts of one transaction at most: what a server takes unless it is set otherwise.
const BATCH_PUTS: usize = 128;

/// Bytes of keys and values of one transaction, about: as JSON they take up to six times as many, and a server takes
/// 4 MiB unless it is set otherwise.
const BATCH_BYTES: usize = 512 * 1024;

/// Single puts that are under way at a time, each on a connection of its own.
const PUTS_AT_ONCE: usize = 64;

/// What a server refuses of a transaction because it is too much at once: too many puts, or too many bytes. A KVS node has no
/// transactions, so two puts are too many.
const TOO_MANY: [&str; 2] = ["too_many_ops", "not_found"];
const TOO_LARGE: &str = "value_too_large";

impl Session {
    pub(super) async fn import(&self, place: &FileArg, from_line: u64) -> Result<(), Failure> {
        let mut import = Import::new(self, from_line);
        if self.mode == Mode::OneShot {
            self.end_import_by_ctrl_c();
        }
        if let Err(stopped) = import.read(place, from_line).await {
            // What was read before is stored, if it can be.
            import.flush().await?;
            return Err(stopped);
        }
        import.flush().await?;
        let Import { stored, left_out, .. } = import;
        let rest = match left_out {
            0 => String::new(),
            _ => format!(", {left_out} left out that had expired or end with a lease"),
        };
        self.answer(
            || format!("OK {stored} lines stored{rest}\n"),
            || json!({ "stored": stored, "left_out": left_out }),
        )
    }

    /// An import that ends before its last line, and where to go on.
    pub(super) fn stopped_import(&self, failure: Failure) -> Failure {
        let line = self.import_line.load(Ordering::Relaxed);
        Failure::ImportStopped { line, failure: Box::new(failure) }
    }

    /// Has Ctrl-C end this program with a word on where to go on. It ends here, and not where the import is awaited:
    /// that thread may be waiting for standard input.
    fn end_import_by_ctrl_c(&self) {
        let (next, output) = (self.import_line.clone(), self.output);
        tokio::spawn(async move {
            if tokio::signal::ctrl_c().await.is_ok() {
                let line = next.load(Ordering::Relaxed);
                let failure = Box::new(Failure::Interrupted { writes: false });
                let stopped = Failure::ImportStopped { line, failure };
                print::failure(&stopped, None, Some(output));
                std::process::exit(stopped.code().into());
            }
        });
    }
}

/// An import under way: a batch at a time.
struct Import<'s> {
    session: &'s Session,
    batch: Vec<TxnOp>,
    /// Of the batch: a transaction puts a key once.
    keys: HashSet<Key>,
    batch_bytes: usize,
    /// Puts of one transaction: fewer when the server takes no more.
    most_puts: usize,
    stored: u64,
    left_out: u64,
    now_ms: u64,
}

impl<'s> Import<'s> {
    fn new(session: &'s Session, from_line: u64) -> Import<'s> {
        session.import_line.store(from_line.max(1), Ordering::Relaxed);
        Import {
            session,
            batch: Vec::new(),
            keys: HashSet::new(),
            batch_bytes: 0,
            most_puts: BATCH_PUTS,
            stored: 0,
            left_out: 0,
            now_ms: unix_ms(),
        }
    }

    /// Takes all lines of a file, from this number on. The elements of an array count as lines, as do the keys of a document of
    /// etcd.
    async fn read(&mut self, place: &FileArg, from_line: u64) -> Result<(), Failure> {
        let mut file = InFile::open(place)?;
        let progress = Progress::new("import", file.len_bytes());
        let mut number = 0;
        while let Some(mut text) = file.read_line()? {
            if number == 0
                && let Err(why @ (NotText::Utf16 | NotText::Gzip)) = text::decode(&text)
            {
                return Err(Failure::NotText { what: place.to_string(), why });
            }
            let is_array = text::without_mark(&text).trim_ascii_start().starts_with(b"[");
            if is_array {
                file.read_rest(&mut text)?;
            }
            progress.set(file.read_bytes());
            number += 1;
            if text.trim_ascii().is_empty() {
                continue;
            }
            let lines = match Line::decode(&text) {
                Ok(lines) => lines,
                // It was passed over by whoever goes on behind it.
                Err(_) if number < from_line && !is_array => continue,
                Err(problem) => return Err(Failure::BadLine { number, problem }),
            };
            let last = number + (lines.len() as u64).saturating_sub(1);
            for (number, line) in (number..).zip(lines) {
                if number >= from_line {
                    self.take(number, line).await?;
                }
            }
            number = last;
        }
        Ok(())
    }

    /// Takes a line, and stores the batch if that is full.
    async fn take(&mut self, number: u64, line: Line) -> Result<(), Failure> {
        let put = line.into_put(self.now_ms);
        let put = put.map_err(|problem| Failure::BadLine { number, problem })?;
        let Some((key, value, ttl_ms)) = put else {
            self.left_out += 1;
            return Ok(());
        };
        let len_bytes = key.as_bytes().len() + value.len();
        let most_puts = if self.most_puts == 1 { BATCH_PUTS } else { self.most_puts };
        let is_full = self.batch.len() >= most_puts
            || self.batch_bytes + len_bytes > BATCH_BYTES
            || self.keys.contains(&key);
        if is_full {
            self.flush().await?;
            self.session.import_line.store(number, Ordering::Relaxed);
        }
        self.keys.insert(key.clone());
        self.batch_bytes += len_bytes;
        let lifetime = ttl_ms.map_or(Lifetime::Unbounded, |ms| Lifetime::Ttl { ms });
        self.batch.push(TxnOp::Put { key, value, lifetime });
        Ok(())
    }

    /// Stores what is in the batch.
    async fn flush(&mut self) -> Result<(), Failure> {
        let count = self.batch.len() as u64;
        let mut parts = vec![std::mem::take(&mut self.batch)];
        self.keys.clear();
        self.batch_bytes = 0;
        while let Some(mut part) = parts.pop() {
            if part.is_empty() || self.most_puts == 1 {
                let puts = stream::iter(part.chunks(1).map(Ok));
                let stored = puts.try_for_each_concurrent(PUTS_AT_ONCE, |put| self.store(put));
                stored.await.map_err(|failure| self.session.stopped_import(failure))?;
                continue;
            }
            if part.len() > self.most_puts {
                let rest = part.split_off(self.most_puts);
                parts.extend([rest, part]);
                continue;
            }
            let is_too_many = |error: &ClientError| TOO_MANY.iter().any(|code| error.is_code(code));
            match self.store(&part).await {
                Ok(()) => {}
                Err(Failure::Client(error))
                    if part.len() > 1 && (is_too_many(&error) || error.is_code(TOO_LARGE)) =>
                {
                    let rest = part.split_off(part.len() / 2);
                    if is_too_many(&error) {
                        self.most_puts = part.len();
                    }
                    parts.extend([rest, part]);
                }
                Err(failure) => {
                    return Err(self.session.stopped_import(failure));
                }
            }
        }
        self.stored += count;
        Ok(())
    }

    async fn store(&self, puts: &[TxnOp]) -> Result<(), Failure> {
        let client = &self.session.client;
        if let [TxnOp::Put { key, value, lifetime }] = puts {
            let (key, value) = (key.as_bytes(), value.clone());
            match *lifetime {
                Lifetime::Ttl { ms } => {
                    client.put_for(key, value, Duration::from_millis(ms), Condition::None).await?
                }
                _ => client.put(key, value, Condition::None).await?,
            };
            return Ok(());
        }
        let txn = Txn::new(Vec::new(), puts.to_vec(), Vec::new());
        client.txn(&txn.map_err(|error| Failure::Key(error.to_string()))?).await?;
        Ok(())
    }
}

/// The wall clock, by which it is told how long a line has still to live.
#[allow(
    clippy::disallowed_methods,
    reason = "the shell is an outermost layer: its user's clock counts"
)]
fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
