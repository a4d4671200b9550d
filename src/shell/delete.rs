//! `delete --prefix`: atomic, in batches or, in an eventually consistent store, key by key.

use std::time::Duration;

use futures_util::future::join_all;
use indicatif::HumanCount;
use serde_json::json;
use tokio::time::timeout;

use super::exit::Failure;
use super::lexer::quote;
use super::membership::needs_raft;
use super::progress::Progress;
use super::run::{Mode, Session};
use super::{editor, print};
use crate::api::cluster::REPLICA_ROLE;
use crate::client::{Applied, ClientError, Item, Scan, Usage};
use crate::types::{Condition, Revision};

/// The keys of one batch: a few milliseconds of the writer's time.
const BATCH_KEYS: usize = 2_000;

/// The size of a prefix from which batches are offered. An atomic delete of it delays other requests by about 0.1 s.
const LARGE_PREFIX_KEYS: u64 = 100_000;

/// The time for which a delete waits for a read that only informs the user.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The deletes of single keys that are in flight at once, and so share an fsync.
const CONCURRENT_DELETES: usize = 32;

/// The number of deleted keys, and the command's JSON document.
type DeleteResult = Result<(u64, serde_json::Value), ClientError>;

impl Session {
    pub(super) async fn delete_prefix(
        &self,
        prefix: &[u8],
        is_confirmed: bool,
        is_batched: bool,
    ) -> Result<(), Failure> {
        // A script may have a terminal too, and must not stop at a question.
        let may_offer = !is_confirmed
            && !is_batched
            && self.can_prompt()
            && (prefix.is_empty() || self.mode == Mode::Interactive);
        let before = if may_offer || is_batched { self.measure(prefix).await } else { None };
        let is_batched = match before.as_ref().map(|usage| usage.count) {
            Some(keys @ LARGE_PREFIX_KEYS..) if may_offer && !self.is_replica().await => {
                offer_batches(prefix, keys)?
            }
            _ if prefix.is_empty() && !is_confirmed => {
                self.confirm("This deletes all keys in the store.")?;
                is_batched
            }
            _ => is_batched,
        };
        let result = if is_batched {
            self.delete_in_batches(prefix, before).await
        } else {
            self.delete_atomically(prefix, may_offer).await
        };
        let (deleted, document) = match result {
            Err(error) if needs_raft(&error) => self.delete_each(prefix).await?,
            result => result?,
        };
        if deleted == 0 {
            print::note_wildcard(prefix);
        }
        self.print_result(|| format!("OK deleted {deleted}\n"), || document)
    }

    async fn is_replica(&self) -> bool {
        matches!(timeout(READ_TIMEOUT, self.client.status()).await, Ok(Ok(it)) if it.role == REPLICA_ROLE)
    }

    async fn delete_atomically(&self, prefix: &[u8], were_batches_offered: bool) -> DeleteResult {
        let result = self.client.delete_prefix(prefix).await?;
        if result.deleted > 0 && self.is_terminal {
            self.print_undo_hint(prefix, result.revision.saturating_sub(1));
            if result.deleted >= LARGE_PREFIX_KEYS && !were_batches_offered {
                print::note("other requests had to wait for this delete; --batch avoids that");
            }
        }
        Ok((result.deleted, json!(result)))
    }

    async fn delete_each(&self, prefix: &[u8]) -> DeleteResult {
        print::note(
            "deleting key by key: on a KVS node this is not atomic, and keys that it has not received yet remain",
        );
        let progress =
            Progress::of_keys("delete", self.measure(prefix).await.map(|usage| usage.count));
        let mut scan = Scan {
            prefix: prefix.to_vec().into(),
            limit: Some(BATCH_KEYS),
            keys_only: true,
            ..Scan::default()
        };
        let (mut deleted, mut concurrency) = (0, CONCURRENT_DELETES);
        // Each node has its own revisions, so an undo needs the server of the first page.
        let mut undo = None;
        let all_pages = async {
            loop {
                let page = self.client.scan(&scan).await?;
                undo.get_or_insert_with(|| (page.revision, self.client.current_server()));
                let mut remaining = &page.items[..];
                while let Some(group) =
                    remaining.split_off(..concurrency.min(remaining.len()).max(1))
                {
                    let delete =
                        async |item: &Item| self.client.delete(&item.key, Condition::None).await;
                    for (item, mut result) in
                        group.iter().zip(join_all(group.iter().map(delete)).await)
                    {
                        // Under a low rate limit, concurrent requests starve each other.
                        if result.as_ref().is_err_and(|error| error.is_code("overloaded")) {
                            (concurrency, result) = (1, delete(item).await);
                        }
                        deleted += u64::from(result?.existed);
                    }
                    progress.set(deleted);
                }
                // Unlike a cursor, a key is valid on every node.
                scan.start = page.items.last().map(|last| last.key.clone());
                if page.next.is_none() {
                    return Ok::<(), ClientError>(());
                }
            }
        };
        let result = all_pages.await;
        drop(progress);
        let (revision, server) = undo.unwrap_or_default();
        if deleted > 0 && self.is_terminal {
            self.print_undo_hint(prefix, revision);
            print::note(&format!("that revision is valid only with --server {server}"));
        }
        result.inspect_err(|_| note_stop(deleted))?;
        Ok((
            deleted,
            json!({ "deleted": deleted, "atomic": false, "undo_revision": revision, "undo_server": server }),
        ))
    }

    /// Measures the keys, unless the user may not read them or the server cannot tell.
    async fn measure(&self, prefix: &[u8]) -> Option<Usage> {
        let scan = Scan { prefix: prefix.to_vec().into(), ..Scan::default() };
        timeout(READ_TIMEOUT, self.client.usage(&scan, None)).await.ok()?.ok()
    }

    async fn delete_in_batches(&self, prefix: &[u8], before: Option<Usage>) -> DeleteResult {
        let mut batch =
            self.client.delete_batch(prefix, BATCH_KEYS).await.inspect_err(|error| {
                if let Some(before) = &before
                    && error.applied() != Applied::No
                {
                    self.print_undo_hint(prefix, before.revision);
                }
            })?;
        let mut deleted = batch.deleted;
        let undo_revision = (deleted > 0).then(|| batch.revision.saturating_sub(1));
        // The hint comes first, because a signal may end the process at any time.
        if let Some(revision) = undo_revision {
            self.print_undo_hint(prefix, revision);
        }
        let progress = Progress::of_keys("delete", before.map(|usage| usage.count));
        while batch.more {
            progress.set(deleted);
            batch = match self.client.delete_batch(prefix, BATCH_KEYS).await {
                Ok(batch) => batch,
                Err(error) => {
                    drop(progress);
                    note_stop(deleted);
                    return Err(error);
                }
            };
            deleted += batch.deleted;
        }
        drop(progress);
        if let Some(revision) = undo_revision
            && self.is_trimmed(prefix, revision).await
        {
            print::note(&format!(
                "the history no longer has revision {revision}, so the undo needs a continuous backup"
            ));
        }
        Ok((
            deleted,
            json!({ "deleted": deleted, "revision": batch.revision, "undo_revision": undo_revision }),
        ))
    }

    /// Prints the command that reverses a delete, quoted for the shell in which the delete was given.
    fn print_undo_hint(&self, prefix: &[u8], revision: Revision) {
        let prefix =
            if self.mode == Mode::OneShot { quote_argument(prefix) } else { quote(prefix) };
        print::note(&format!("to reverse this: undo --prefix {prefix} --revision {revision}"));
    }

    async fn is_trimmed(&self, prefix: &[u8], revision: Revision) -> bool {
        let mut scan = Scan {
            prefix: prefix.to_vec().into(),
            limit: Some(1),
            keys_only: true,
            ..Scan::default()
        };
        scan.read.revision = Some(revision);
        matches!(timeout(READ_TIMEOUT, self.client.scan(&scan)).await, Ok(Err(error)) if error.is_code("revision_trimmed"))
    }
}

fn note_stop(deleted: u64) {
    print::note(&format!(
        "stopped after at least {deleted} keys; repeat the command to delete the rest"
    ));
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

/// Quotes an argument for the system's shell, which expands some characters between double quotes.
fn quote_argument(bytes: &[u8]) -> String {
    let quoted = quote(bytes);
    if quoted.contains(['$', '`', '\\', '!']) {
        format!("$'{}'", bytes.escape_ascii())
    } else {
        quoted
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn quoted_argument_is_not_expanded() {
        assert_eq!(super::quote_argument(b"a b"), r#""a b""#);
        assert_eq!(super::quote_argument(b"$HOME'\xff"), r"$'$HOME\'\xff'");
    }
}
