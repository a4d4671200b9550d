//! `import`: stores keys and values from a file in one of the [formats](super::formats).
//!
//! The input is read twice: to check it, and to store it.
//!
//! Lines are sent in transactions, each with an idempotency key. Batches are stored atomically and in order, so an
//! interrupted import reports the line to resume from, and repeating an import from the start stores the same data
//! again. A batch that the server rejects as too large is halved, down to single puts. For a server without
//! transactions, the puts of a batch are sent concurrently, which is safe because their keys differ.

mod records;
mod source;
mod survey;

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::{TryStreamExt, stream};
use serde_json::json;

use self::records::Records;
use self::survey::Survey;
use super::exit::Failure;
use super::export_format::Put;
use super::files::{FileArg, Input};
use super::formats::puts::Puts;
use super::formats::table::Layout;
use super::formats::{Format, Reading};
use super::lexer::escape;
use super::output::for_terminal_or_script;
use super::print;
use super::progress::Progress;
use super::run::{Mode, Session};
use super::signals;
use crate::api::item::Entry;
use crate::client::ClientError;
use crate::types::{Condition, Key, Lifetime, Txn, TxnOp};

/// Maximum number of puts per transaction: a server's default limit.
const MAX_BATCH_PUTS: usize = 128;

/// Approximate size of the keys and values in one transaction. Encoded as JSON they can be a third larger, which
/// still fits the 1 MiB that proxies commonly accept.
const BATCH_BYTES: usize = 512 * 1024;

/// Maximum number of single puts in flight, each on its own connection.
const MAX_CONCURRENT_PUTS: usize = 64;

/// Error codes for a transaction with too many puts. An eventually consistent (KVS) node has no transactions and
/// responds with `not_found`. Treating that as "too many puts" shrinks the batches down to single puts.
const TOO_MANY_OPS_CODES: [&str; 2] = ["too_many_ops", "not_found"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportOptions {
    pub file: FileArg,
    pub from_line: u64,
    pub prefix: Vec<u8>,
    pub format: Option<Format>,
    pub layout: Layout,
    pub is_dry_run: bool,
}

impl ImportOptions {
    /// Returns the failure of an import that has written nothing.
    fn refusal(&self, problem: &str) -> Failure {
        let name = if self.file == FileArg::Stdio {
            "standard input".to_owned()
        } else {
            self.file.to_string()
        };
        Failure::Extra(format!("nothing was imported from {name}: {problem}"))
    }
}

impl Session {
    pub(super) async fn import(&self, options: &ImportOptions) -> Result<(), Failure> {
        let mut import = Import::new(self, options);
        if self.mode == Mode::OneShot && !options.is_dry_run {
            self.exit_import_on_ctrl_c();
        }
        let (unit, result) = match source::open(options)? {
            (input, None) => ("line", import.add_records(input).await),
            (input, Some(reading)) => ("key", import.add_all(&input, reading).await),
        };
        // After an invalid line, this stores the lines before it.
        import.flush().await?;
        let Import { stored, skipped, .. } = import;
        match result {
            Err(invalid @ Failure::BadLine { .. }) if options.is_dry_run => {
                return Err(options.refusal(&invalid.to_string()));
            }
            result => result?,
        }
        if options.is_dry_run {
            print::note(&format!("dry run: {} would be stored", print::count(stored, "key")));
            return Ok(());
        }
        let skipped_note = match skipped {
            0 => String::new(),
            _ => for_terminal_or_script(
                format!(", {skipped} skipped (expired or attached to a lease)"),
                format!(", {skipped} left out that had expired or end with a lease"),
            ),
        };
        self.print_result(
            || format!("OK {} stored{skipped_note}\n", print::count(stored, unit)),
            || json!({ "stored": stored, "left_out": skipped }),
        )
    }

    /// Wraps the failure of an import with the line to resume from.
    pub(super) fn import_failure(&self, failure: Failure) -> Failure {
        let line = self.import_resume_line.load(Ordering::Relaxed);
        Failure::ImportStopped { line, failure: Box::new(failure) }
    }

    /// Makes Ctrl-C print the line to resume from and exit. The process exits from this task, because the thread that
    /// runs the import may be blocked on standard input.
    fn exit_import_on_ctrl_c(&self) {
        let (resume_line, output) = (self.import_resume_line.clone(), self.output);
        tokio::spawn(async move {
            if signals::ctrl_c().await.is_ok() {
                let line = resume_line.load(Ordering::Relaxed);
                let failure = Box::new(Failure::Interrupted { writes: false });
                let stopped = Failure::ImportStopped { line, failure };
                print::failure(&stopped, None, Some(output));
                std::process::exit(stopped.code().into());
            }
        });
    }
}

/// An import in progress, with its current batch.
struct Import<'s> {
    session: &'s Session,
    options: &'s ImportOptions,
    batch: Vec<TxnOp>,
    /// The keys in the batch. A transaction may put each key only once.
    keys: HashSet<Key>,
    batch_bytes: usize,
    /// Maximum number of puts per transaction, reduced if the server rejects that many. At 1, no transactions are used:
    /// the puts of a batch are sent concurrently.
    max_puts: usize,
    stored: u64,
    skipped: u64,
}

impl<'s> Import<'s> {
    fn new(session: &'s Session, options: &'s ImportOptions) -> Import<'s> {
        session.import_resume_line.store(options.from_line.max(1), Ordering::Relaxed);
        Import {
            session,
            options,
            batch: Vec::new(),
            keys: HashSet::new(),
            batch_bytes: 0,
            max_puts: MAX_BATCH_PUTS,
            stored: 0,
            skipped: 0,
        }
    }

    async fn add_all(&mut self, input: &Input, reading: Reading) -> Result<(), Failure> {
        let (options, session, mut survey) = (self.options, self.session, Survey::default());
        let pass = || Puts::new(reading(input), &options.prefix, unix_ms());
        let mut puts = pass();
        while let Some((number, put)) = puts.next().map_err(|problem| options.refusal(&problem))? {
            if let Some(put) = put.filter(|_| number >= options.from_line) {
                survey.add(number, &put, &options.prefix);
            }
        }
        puts.reader.notes().iter().for_each(|note| print::note(note));
        survey.check(&session.client, options).await?;
        puts = pass();
        while let Some((number, put)) =
            puts.next().map_err(|problem| session.import_failure(Failure::Extra(problem)))?
        {
            if number >= options.from_line {
                self.add_line(number, put).await?;
            }
        }
        Ok(())
    }

    async fn add_records(&mut self, input: Input) -> Result<(), Failure> {
        let (mut records, mut survey) =
            (Records::new(input.lines(), self.options), Survey::default());
        // The lines before an invalid one are stored, so it is reported in the second pass.
        while let Ok(Some((number, put))) = records.next() {
            put.inspect(|put| survey.add(number, put, &self.options.prefix));
        }
        survey.check(&self.session.client, self.options).await?;
        let progress = Progress::new("import", input.len_bytes());
        records = Records::new(input.into_lines(), self.options);
        while let Some((number, put)) = records.next()? {
            progress.set(records.file.read_bytes());
            self.add_line(number, put).await?;
        }
        if records.has_more {
            print::note(
                "warning: the input is only one page of a longer range, and the other pages were not \
                 imported; use `conuresh export` to save a whole range",
            );
        }
        Ok(())
    }

    /// Adds a line to the batch, first storing the batch if it is full.
    async fn add_line(&mut self, line_number: u64, put: Option<Put>) -> Result<(), Failure> {
        let Some((key, value, ttl_ms)) = put else {
            self.skipped += 1;
            return Ok(());
        };
        if self.options.is_dry_run {
            self.stored += 1;
            return self.session.print_result(
                || format!("{}\t{}\n", escape(key.as_bytes()), escape(&value)),
                || json!(Entry::of_key(key.as_bytes()).with_value(&value)),
            );
        }
        let len_bytes = key.as_bytes().len() + value.len();
        let max_puts = if self.max_puts == 1 { MAX_BATCH_PUTS } else { self.max_puts };
        let is_full = self.batch.len() >= max_puts
            || self.batch_bytes + len_bytes > BATCH_BYTES
            || self.keys.contains(&key);
        if is_full {
            self.flush().await?;
            self.session.import_resume_line.store(line_number, Ordering::Relaxed);
        }
        self.keys.insert(key.clone());
        self.batch_bytes += len_bytes;
        let lifetime = ttl_ms.map_or(Lifetime::Unbounded, |ms| Lifetime::Ttl { ms });
        self.batch.push(TxnOp::Put { key, value, lifetime });
        Ok(())
    }

    /// Stores the current batch.
    async fn flush(&mut self) -> Result<(), Failure> {
        let count = self.batch.len() as u64;
        let mut sub_batches = vec![std::mem::take(&mut self.batch)];
        self.keys.clear();
        self.batch_bytes = 0;
        while let Some(mut sub_batch) = sub_batches.pop() {
            if sub_batch.is_empty() || self.max_puts == 1 {
                let puts = stream::iter(sub_batch.chunks(1).map(Ok));
                let stored =
                    puts.try_for_each_concurrent(MAX_CONCURRENT_PUTS, |put| self.store(put));
                stored.await.map_err(|failure| self.session.import_failure(failure))?;
                continue;
            }
            if sub_batch.len() > self.max_puts {
                let rest = sub_batch.split_off(self.max_puts);
                sub_batches.extend([rest, sub_batch]);
                continue;
            }
            let is_too_many =
                |error: &ClientError| TOO_MANY_OPS_CODES.iter().any(|code| error.is_code(code));
            match self.store(&sub_batch).await {
                Ok(()) => {}
                Err(Failure::Client(error))
                    if sub_batch.len() > 1 && (is_too_many(&error) || is_too_large(&error)) =>
                {
                    let rest = sub_batch.split_off(sub_batch.len() / 2);
                    if is_too_many(&error) {
                        self.max_puts = sub_batch.len();
                    }
                    sub_batches.extend([rest, sub_batch]);
                }
                Err(failure) => {
                    return Err(self.session.import_failure(failure));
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
                    client
                        .put_with_ttl(key, value, Duration::from_millis(ms), Condition::None)
                        .await?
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

/// Returns whether a request was refused for its size. This tests the status, because a proxy sends no error code.
fn is_too_large(error: &ClientError) -> bool {
    error.problem().is_some_and(|problem| problem.status == 413)
}

/// Returns the wall-clock time, from which the remaining TTL of a line is computed.
#[allow(
    clippy::disallowed_methods,
    reason = "the shell is an outermost layer, and uses the local clock"
)]
pub(super) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}
