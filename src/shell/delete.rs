//! `delete --prefix`: atomic, or in batches.

use std::time::Duration;

use indicatif::HumanCount;
use rustix::process::{getpgrp, getpid, getsid};
use serde_json::json;
use tokio::time::timeout;

use super::exit::Failure;
use super::lexer::quote;
use super::progress::Progress;
use super::run::{Mode, Session};
use super::{editor, print};
use crate::client::Scan;
use crate::types::Revision;

/// The keys of one batch: a few milliseconds of the writer's time.
const BATCH_KEYS: usize = 2_000;

/// The size of a prefix from which batches are offered. An atomic delete of it delays other requests by about 0.1 s.
const LARGE_PREFIX_KEYS: u64 = 100_000;

/// The time for which a delete waits for the number of its keys, which it needs only to inform the user.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// The batches deleted so far. It prints the undo hint when it is dropped, so also after an error or Ctrl-C.
struct Batches<'a> {
    prefix: &'a [u8],
    deleted: u64,
    /// The revision before the first batch.
    undo_revision: Option<Revision>,
    is_finished: bool,
}

impl Drop for Batches<'_> {
    fn drop(&mut self) {
        let Some(revision) = self.undo_revision else { return };
        if !self.is_finished {
            let keys = print::count(self.deleted, "key");
            print::note(&format!(
                "stopped after at least {keys}; repeat the command to delete the rest"
            ));
        }
        print_undo_hint(self.prefix, revision);
    }
}

impl Session {
    pub(super) async fn delete_prefix(
        &self,
        prefix: &[u8],
        is_confirmed: bool,
        is_batched: bool,
    ) -> Result<(), Failure> {
        let may_offer = !is_confirmed
            && !is_batched
            && self.can_prompt()
            && (prefix.is_empty() || self.is_typed());
        let keys = if may_offer || is_batched { self.count_keys(prefix).await } else { None };
        let is_batched = match keys {
            Some(keys @ LARGE_PREFIX_KEYS..) if may_offer => offer_batches(prefix, keys)?,
            _ if prefix.is_empty() && !is_confirmed => {
                self.confirm("This deletes all keys in the store.")?;
                is_batched
            }
            _ => is_batched,
        };
        let (deleted, document) = if is_batched {
            self.delete_in_batches(prefix, keys).await?
        } else {
            let result = self.client.delete_prefix(prefix).await?;
            if result.deleted > 0 && self.is_terminal {
                print_undo_hint(prefix, result.revision.saturating_sub(1));
            }
            (result.deleted, json!(result))
        };
        if deleted == 0 {
            print::note_wildcard(prefix);
        }
        self.print_result(|| format!("OK deleted {deleted}\n"), || document)
    }

    /// Returns whether a person has typed the command. A script may have a terminal too, and must not stop at a question. Only
    /// an interactive shell gives each command a process group of its own within its session.
    fn is_typed(&self) -> bool {
        self.mode == Mode::Interactive
            || self.is_terminal && getpgrp() == getpid() && getsid(None) != Ok(getpid())
    }

    /// Returns the number of keys, unless the user may not read them or the server cannot tell.
    async fn count_keys(&self, prefix: &[u8]) -> Option<u64> {
        let scan = Scan { prefix: prefix.to_vec().into(), ..Scan::default() };
        Some(timeout(COUNT_TIMEOUT, self.client.usage(&scan, None)).await.ok()?.ok()?.count)
    }

    /// Returns the number of deleted keys, and the command's JSON document.
    async fn delete_in_batches(
        &self,
        prefix: &[u8],
        keys: Option<u64>,
    ) -> Result<(u64, serde_json::Value), Failure> {
        let mut batches = Batches { prefix, deleted: 0, undo_revision: None, is_finished: false };
        let progress = Progress::of_keys("delete", keys);
        loop {
            let batch = self.client.delete_batch(prefix, BATCH_KEYS).await?;
            if batch.deleted > 0 {
                batches.undo_revision.get_or_insert(batch.revision.saturating_sub(1));
            }
            batches.deleted += batch.deleted;
            progress.set(batches.deleted);
            batches.is_finished = !batch.more;
            if batches.is_finished {
                let Batches { deleted, undo_revision, .. } = batches;
                return Ok((
                    deleted,
                    json!({ "deleted": deleted, "revision": batch.revision, "undo_revision": undo_revision }),
                ));
            }
        }
    }
}

/// Asks for confirmation, and returns whether the user has chosen batches.
fn offer_batches(prefix: &[u8], keys: u64) -> Result<bool, Failure> {
    let scope = if prefix.is_empty() {
        "in the store".to_owned()
    } else {
        format!("under {}", quote(prefix))
    };
    print::note(&format!(
        "This deletes all {} keys {scope}. Other requests wait during an atomic delete, but not with --batch.",
        HumanCount(keys)
    ));
    match editor::prompt_line("Type batch, or yes to delete atomically: ")?.as_str() {
        "batch" | "--batch" => Ok(true),
        "yes" => Ok(false),
        _ => Err(Failure::Refused),
    }
}

fn print_undo_hint(prefix: &[u8], revision: Revision) {
    print::note(&format!("to reverse this: undo --prefix {} --revision {revision}", quote(prefix)));
}
