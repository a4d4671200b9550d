//! The `history` and `diff` commands.
//!
//! A diff is a merge join of two scans, one at each revision, that omit the values. A key differs if its `mod_revision`
//! differs, and only then are its values fetched, so the values of unchanged keys are never transferred. As in a text
//! diff, `-` marks the old record and `+` the new one. With `--meta`, a line marked `x` has the time and the user of a delete.

use bytes::Bytes;
use serde_json::json;

use super::exit::Failure;
use super::output::{Output, for_terminal_or_script};
use super::print::LineStyle;
use super::run::Session;
use super::{json, print};
use crate::client::{ClientError, Item, Items, Moment, ReadOptions, Scan, Version};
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
        style: LineStyle,
    ) -> Result<(), Failure> {
        let mut remaining = limit;
        let mut is_first = true;
        loop {
            let page = self.client.history(key, read, remaining.min(PAGE_ITEMS)).await?;
            let versions = page.items.iter().take(remaining);
            match self.output {
                Output::Json => self.write_lines(versions.map(|version| json!(version)))?,
                Output::Plain => {
                    let line = |version| print::version(version, style);
                    self.write(versions.map(line).collect::<String>().as_bytes())?;
                }
                Output::Table => {
                    let rows: Vec<Vec<String>> = versions.map(print::version_cells).collect();
                    self.write_table(
                        &[
                            "REVISION",
                            for_terminal_or_script("KIND", "WHAT"),
                            "TIME",
                            "USER",
                            "VALUE",
                        ],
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
        from: Moment,
        to: Option<Moment>,
        style: LineStyle,
    ) -> Result<(), Failure> {
        let mut before = RevisionCursor::new(self, &prefix, Some(from)).await?;
        let mut after = RevisionCursor::new(self, &prefix, to).await?;
        let (from, to) = (before.revision, after.revision);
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
            let key =
                old.as_ref().or(new.as_ref()).map(|item| item.key.clone()).unwrap_or_default();
            let is_json = self.output == Output::Json;
            let deletion = match new {
                None if is_json || style.with_meta => self.last_version(&key, to).await?,
                _ => None,
            };
            if is_json {
                let mut document = json::change(&key, old.as_ref(), new.as_ref());
                let of_put = new.map(|item| (item.time_ms, item.user));
                let (time_ms, user) =
                    of_put.or(deletion.map(|it| (it.time_ms, it.user))).unwrap_or_default();
                (document["time_ms"], document["user"]) = (json!(time_ms), json!(user));
                self.write_lines([document])?;
                continue;
            }
            let deletion = deletion.map(|it| Item {
                key,
                time_ms: it.time_ms,
                user: it.user,
                ..Item::default()
            });
            for (sign, item) in [("-", old), ("+", new), ("x", deletion)] {
                let Some(item) = item else { continue };
                self.write(format!("{sign}{}", print::item(&item, style)).as_bytes())?;
            }
        }
    }

    /// Fetches the last change of a key up to revision `at`.
    async fn last_version(&self, key: &[u8], at: Revision) -> Result<Option<Version>, ClientError> {
        let read = ReadOptions { revision: Some(at), ..ReadOptions::default() };
        Ok(self.client.history(key, read, 1).await?.items.pop())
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
    revision: Revision,
}

impl RevisionCursor {
    async fn new(
        session: &Session,
        prefix: &Bytes,
        moment: Option<Moment>,
    ) -> Result<RevisionCursor, Failure> {
        let limit = Some(PAGE_ITEMS);
        let mut scan = Scan { prefix: prefix.clone(), keys_only: true, limit, ..Scan::default() };
        match moment {
            Some(Moment::Revision(revision)) => scan.read.revision = Some(revision),
            Some(Moment::At(time)) => scan = session.scan_at(scan, Some(time)).await?,
            _ => {}
        }
        let mut items = session.client.items(scan);
        let current = items.next().await?;
        Ok(RevisionCursor { revision: items.revision().unwrap_or_default(), items, current })
    }

    async fn advance(&mut self) -> Result<Option<Item>, ClientError> {
        let next = self.items.next().await?;
        Ok(std::mem::replace(&mut self.current, next))
    }
}
