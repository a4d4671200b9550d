//! The commands that read keys: `get`, `ttl`, `scan` and `watch`.

use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use super::command::{GetOutput, Limit};
use super::exit::Failure;
use super::files::FileArg;
use super::lexer::quote;
use super::output::{Output, for_terminal_or_script};
use super::print::LineStyle;
use super::run::{Mode, Session};
use super::{files, json, print, waiting};
use crate::api::item::Entry;
use crate::client::{ErrorKind, Item, Keys, ReadOptions, Scan, Update, Value, Watch};

/// Page size of a scan.
const PAGE_ITEMS: usize = 1_000;

/// Default number of items that `scan` or `history` lists on a terminal: a screen or two.
const SCREEN_ITEMS: usize = 100;

/// The time for which a failed command waits to learn whether its key names a folder.
const FOLDER_TIMEOUT: Duration = Duration::from_secs(1);

impl Session {
    pub(super) fn max_items(&self, limit: Limit) -> usize {
        match limit {
            Limit::AtMost(limit) => limit,
            Limit::Default if self.is_terminal => SCREEN_ITEMS,
            Limit::Default => usize::MAX,
        }
    }

    pub(super) fn line_style(&self, with_meta: bool) -> LineStyle {
        LineStyle { is_terminal: self.is_terminal, with_meta }
    }

    /// Makes a scan read the revision of a time, if one is given.
    pub(super) async fn scan_at(
        &self,
        mut scan: Scan,
        time: Option<String>,
    ) -> Result<Scan, Failure> {
        if let Some(time) = time {
            scan.read.revision = Some(self.client.revision_at(&time, &scan).await?);
        }
        Ok(scan)
    }

    /// Works like [`Session::scan_at`] for the read of one key.
    pub(super) async fn read_at(
        &self,
        key: &[u8],
        read: ReadOptions,
        time: Option<String>,
    ) -> Result<ReadOptions, Failure> {
        let (start, end) = (Some(key.to_vec().into()), Some([key, &[0]].concat().into()));
        Ok(self.scan_at(Scan { start, end, read, ..Scan::default() }, time).await?.read)
    }

    pub(super) async fn get(
        &self,
        key: Vec<u8>,
        read: ReadOptions,
        show: GetOutput,
    ) -> Result<(), Failure> {
        let is_json = self.output == Output::Json;
        if show == GetOutput::Meta || (is_json && show == GetOutput::Value) {
            let Some(item) = self.client.get_item(&key, read).await? else {
                return Err(self.missing_key(&key, read, "scan").await);
            };
            let item = Item { key: key.into(), ..item };
            return self.print_result(|| print::record(&item), || json!(item));
        }
        let Some(Value { bytes: value, .. }) = self.client.get(&key, read).await? else {
            return Err(self.missing_key(&key, read, "scan").await);
        };
        let GetOutput::Out(path) = show else { return self.print_value(&value) };
        if self.is_terminal && FileArg::File(path.clone()).detect_stdout() == FileArg::Stdio {
            return self.print_value(&value);
        }
        files::write_value(&path, &value)?;
        self.print_result(
            || format!("OK {} in {}\n", print::count(value.len() as u64, "byte"), path.display()),
            || json!({ "bytes": value.len(), "file": path.display().to_string() }),
        )
    }

    /// Returns the failure for a missing key. If the key names a folder, a note first suggests `command` for that.
    pub(super) async fn missing_key(
        &self,
        key: &[u8],
        read: ReadOptions,
        command: &str,
    ) -> Failure {
        let prefix = [key.trim_suffix(b"/"), b"/"].concat();
        let folder = quote(&prefix);
        let scan = Scan {
            prefix: prefix.into(),
            limit: Some(1),
            keys_only: true,
            read,
            ..Scan::default()
        };
        // A script that tests for keys should not pay for a second request, and JSON allows no note.
        let is_likely_mistake = waiting::is_observed() || key.ends_with(b"/");
        if is_likely_mistake
            && self.output != Output::Json
            && let Ok(Ok(page)) =
                timeout(FOLDER_TIMEOUT, self.client.scan_page(&scan, None, true)).await
            && !page.items.is_empty()
        {
            print::note(&format!("note: {folder} is a folder; did you mean `{command} {folder}`?"));
        }
        Failure::NotFound(key.to_vec())
    }

    pub(super) async fn time_to_live(&self, key: Vec<u8>) -> Result<(), Failure> {
        let value = self.client.get(&key, ReadOptions::default()).await?;
        let value = value.ok_or_else(|| Failure::NotFound(key.clone()))?;
        let ttl = value.ttl;
        let text = || match (ttl, value.lease) {
            (Some(ttl), _) => format!("{}\n", humantime::format_duration(ttl)),
            (None, Some(lease)) => {
                format!("it {} with lease {lease}\n", for_terminal_or_script("expires", "ends"))
            }
            (None, None) => "it does not expire\n".to_owned(),
        };
        self.print_result(text, || {
            let lease = value.lease.map(|lease| lease.to_string());
            let ttl_ms = ttl.map(|ttl| ttl.as_millis() as u64);
            let mut object = json!(Entry::of_key(&key));
            (object["ttl_ms"], object["lease"]) = (json!(ttl_ms), json!(lease));
            object
        })
    }

    /// Prints up to `limit` items, page by page as they arrive.
    pub(super) async fn scan(
        &self,
        mut scan: Scan,
        substring: Option<Vec<u8>>,
        limit: usize,
        style: LineStyle,
    ) -> Result<(), Failure> {
        let mut remaining = limit;
        let mut headings = vec!["KEY"];
        headings.extend(style.with_meta.then_some(["TIME", "USER"]).into_iter().flatten());
        headings.extend((!scan.keys_only).then_some("VALUE"));
        let mut is_first = true;
        loop {
            scan.limit = Some(remaining.min(PAGE_ITEMS));
            let page =
                self.client.scan_page(&scan, substring.as_deref(), remaining <= PAGE_ITEMS).await?;
            if page.items.is_empty() && page.next.is_some() {
                scan.cursor = page.next;
                continue;
            }
            if is_first && page.items.is_empty() {
                print::note_wildcard(&scan.prefix);
            }
            let items = || page.items.iter().take(remaining);
            match self.output {
                Output::Json => self.write_lines(items().map(|item| json!(item)))?,
                Output::Plain => {
                    let lines: String = items().map(|item| print::item(item, style)).collect();
                    self.write(lines.as_bytes())?;
                }
                Output::Table => {
                    let rows: Vec<Vec<String>> =
                        items().map(|item| print::item_cells(item, style.with_meta)).collect();
                    self.write_table(&headings, &rows, is_first)?;
                }
            }
            is_first = false;
            remaining = remaining.saturating_sub(page.items.len());
            scan.cursor = page.next;
            match (&scan.cursor, remaining) {
                (None, _) => return Ok(()),
                (Some(_), 0) => {
                    print::note(&format!(
                        "showing the first {limit} keys; use `--limit all` to list the rest"
                    ));
                    return Ok(());
                }
                _ => {}
            }
        }
    }

    /// Prints changes as they arrive, until the watch cannot be resumed on any server.
    pub(super) async fn watch(&self, watch: Watch, style: LineStyle) -> Result<(), Failure> {
        note_likely_mistakes(&watch.keys);
        let mut watcher = self.client.watch(watch);
        while let Some(event) = watcher.next().await {
            let event = event?;
            self.print_result(|| print::event(&event, style), || json::event(&event))?;
        }
        Ok(())
    }

    /// Prints the current keys and then their changes. Once they are loaded, it outlasts any outage.
    pub(super) async fn watch_with_initial_keys(
        &self,
        watch: Watch,
        style: LineStyle,
    ) -> Result<(), Failure> {
        note_likely_mistakes(&watch.keys);
        let print_marker = |kind: &str, revision| {
            self.print_result(
                || format!("{revision}\t{kind}\n"),
                || json!({ "kind": kind, "revision": revision }),
            )
        };
        let mut watcher = self.client.watch_with_initial_keys(watch);
        let (mut has_output, mut was_loaded, mut is_current) = (false, false, false);
        loop {
            match watcher.next().await {
                Ok(Update::Event(event)) => {
                    has_output = true;
                    self.print_result(|| print::event(&event, style), || json::event(&event))?;
                }
                Ok(Update::Synced(revision)) => {
                    (has_output, was_loaded, is_current) = (true, true, true);
                    print_marker("synced", revision)?;
                }
                Ok(Update::Loading) if std::mem::take(&mut has_output) => print_marker("reset", 0)?,
                Err(error) if !was_loaded || error.kind() == ErrorKind::AccessDenied => {
                    return Err(error.into());
                }
                Ok(Update::Disconnected) | Err(_) if std::mem::take(&mut is_current) => {
                    print::note("the watch was interrupted; reconnecting")
                }
                _ => {}
            }
        }
    }

    pub(super) fn print_value(&self, bytes: &[u8]) -> Result<(), Failure> {
        match (self.is_terminal, self.mode) {
            (true, _) => self.write(print::value(bytes).as_bytes()),
            (false, Mode::OneShot) => self.write(bytes),
            (false, _) => self.write(&[bytes, b"\n"].concat()),
        }
    }
}

fn note_likely_mistakes(keys: &Keys) {
    if let Keys::One(key) = keys
        && key.ends_with(b"/")
    {
        let key = quote(key);
        print::note(&format!(
            "watching only the key {key}; use `watch --prefix {key}` for all keys with that prefix"
        ));
    }
    if let Keys::One(key) | Keys::Prefix(key) = keys {
        print::note_wildcard(key);
    }
}
