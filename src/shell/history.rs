//! The `history` and `diff` commands.
//!
//! A diff is a merge join of two scans, one at each revision, that omit the values. A key differs if its `mod_revision`
//! differs, and only then are its values fetched, so the values of unchanged keys are never transferred. As in a text
//! diff, `-` marks the old record and `+` the new one.

use bytes::Bytes;
use serde_json::json;

use super::exit::Failure;
use super::output::{Output, for_terminal_or_script};
use super::run::Session;
use super::{json, print};
use crate::client::{ClientError, Item, Items, ReadOptions, Scan};
use crate::types::Revision;

/// Page size for versions and for the keys of a diff.
const PAGE_ITEMS: usize = 1_000;

impl Session {
    /// Prints up to `limit` versions of a key, fetching them page by page.
    pub(super) async fn history(
        &self,
        key: &[u8],
        mut read: ReadOptions,
        limit: usize,
    ) -> Result<(), Failure> {
        let mut remaining = limit;
        let mut is_first = true;
        loop {
            let page = self.client.history(key, read, remaining.min(PAGE_ITEMS)).await?;
            let versions = page.items.iter().take(remaining);
            match self.output {
                Output::Json => self.write_lines(versions.map(|version| json!(version)))?,
                Output::Plain => {
                    let line = |version| print::version(version, self.is_terminal);
                    self.write(versions.map(line).collect::<String>().as_bytes())?;
                }
                Output::Table => {
                    let rows: Vec<Vec<String>> = versions.map(print::version_cells).collect();
                    self.write_table(
                        &["REVISION", for_terminal_or_script("KIND", "WHAT"), "VALUE"],
                        &rows,
                        is_first,
                    )?;
                }
            }
            is_first = false;
            remaining = remaining.saturating_sub(page.items.len());
            match (page.next, remaining) {
                (None, _) if page.trimmed => {
                    print::note(&format!(
                        "history before revision {} has been trimmed",
                        page.oldest_revision + 1
                    ));
                    return Ok(());
                }
                (None, _) => return Ok(()),
                (Some(_), 0) => {
                    print::note(&format!(
                        "showing the newest {limit} versions; use `--limit all` to list the rest"
                    ));
                    return Ok(());
                }
                (next, _) => read.revision = next,
            }
        }
    }

    pub(super) async fn diff(
        &self,
        prefix: Bytes,
        from: Revision,
        to: Revision,
    ) -> Result<(), Failure> {
        let mut before = RevisionCursor::new(self, &prefix, from).await?;
        let mut after = RevisionCursor::new(self, &prefix, to).await?;
        loop {
            let (old, new) = match (&before.current, &after.current) {
                (None, None) => return Ok(()),
                (Some(_), None) => (before.advance().await?, None),
                (None, Some(_)) => (None, after.advance().await?),
                (Some(old), Some(new)) => match old.key.cmp(&new.key) {
                    std::cmp::Ordering::Less => (before.advance().await?, None),
                    std::cmp::Ordering::Greater => (None, after.advance().await?),
                    std::cmp::Ordering::Equal => (before.advance().await?, after.advance().await?),
                },
            };
            let revision_of = |item: &Option<Item>| item.as_ref().map(|item| item.mod_revision);
            if revision_of(&old) == revision_of(&new) {
                continue;
            }
            let (old, new) = (self.with_value(old, from).await?, self.with_value(new, to).await?);
            if self.output == Output::Json {
                let key = old.as_ref().or(new.as_ref()).map(|item| item.key.clone());
                let key = key.unwrap_or_default();
                self.write_lines([json::change(&key, old.as_ref(), new.as_ref())])?;
                continue;
            }
            for (sign, item) in [("-", old), ("+", new)] {
                let Some(item) = item else { continue };
                let line = print::item(&item, self.is_terminal);
                self.write(format!("{sign}{line}").as_bytes())?;
            }
        }
    }

    /// Fetches the value of a record at revision `at`.
    async fn with_value(
        &self,
        item: Option<Item>,
        at: Revision,
    ) -> Result<Option<Item>, ClientError> {
        let Some(item) = item else { return Ok(None) };
        let read = ReadOptions { revision: Some(at), ..ReadOptions::default() };
        let value = self.client.get(&item.key, read).await?.map(|value| value.bytes);
        Ok(Some(Item { value, ..item }))
    }
}

/// A cursor over the keys at one revision.
struct RevisionCursor {
    items: Items,
    current: Option<Item>,
}

impl RevisionCursor {
    async fn new(
        session: &Session,
        prefix: &Bytes,
        at: Revision,
    ) -> Result<RevisionCursor, ClientError> {
        let read = ReadOptions { revision: Some(at), ..ReadOptions::default() };
        let limit = Some(PAGE_ITEMS);
        let scan = Scan { prefix: prefix.clone(), keys_only: true, limit, read, ..Scan::default() };
        let mut items = session.client.items(scan);
        let current = items.next().await?;
        Ok(RevisionCursor { items, current })
    }

    async fn advance(&mut self) -> Result<Option<Item>, ClientError> {
        let next = self.items.next().await?;
        Ok(std::mem::replace(&mut self.current, next))
    }
}
