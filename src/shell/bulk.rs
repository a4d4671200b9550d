//! Long-running commands: `backup` and `export`, which write bulk data to a file or pipe, and `compact`.
//!
//! By default an export has the lines that a scan (`GET /kv?…`) returns as `application/x-ndjson`, without the revisions,
//! which mean nothing in another store. Scan output saved with `curl` can therefore be imported too. All lines are read
//! at one revision. Keys attached to a lease are omitted: imported without its lease, a lock would be held
//! indefinitely.

use std::io::Write;
use std::time::Duration;

use serde_json::{Value, json};

use super::exit::Failure;
use super::export_format;
use super::files::{FileArg, OutFile};
use super::formats::writer::Writer;
use super::lexer::escape;
use super::output::for_terminal_or_script;
use super::print;
use super::progress::Progress;
use super::run::Session;
use crate::api::cluster::CompressionStatus;
use crate::client::Scan;

/// Interval for polling the progress of a compaction.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Lines are buffered up to this size before they are written.
const WRITE_BUFFER_BYTES: usize = 64 * 1024;

impl Session {
    pub(super) async fn export(
        &self,
        prefix: Vec<u8>,
        file: FileArg,
        writer: Writer,
    ) -> Result<(), Failure> {
        let mut items =
            self.client.stream(Scan { prefix: prefix.clone().into(), ..Scan::default() });
        let (file, mut out) = open_output(file).await?;
        let (progress, mut keys, mut len_bytes) = (Progress::new("export", None), 0_u64, 0);
        let (mut lines, mut leased_keys, mut lost_ttls) = (writer.start(), 0_u64, 0_u64);
        let mut write = |lines: &mut Vec<u8>| -> Result<(), Failure> {
            if file == FileArg::Stdio && self.is_terminal {
                *lines = print::for_terminal(lines).into_bytes();
            }
            out.write_all(lines).map_err(|why| out.to_failure(why))?;
            len_bytes += lines.len() as u64;
            progress.set(len_bytes);
            lines.clear();
            Ok(())
        };
        while let Some(api_line) = items.next_line().await? {
            if writer != Writer::JsonLines || !export_format::copy(&api_line, &mut lines) {
                let Some(item) = items.parse_last_line()? else { continue };
                if item.lease.is_some() {
                    leased_keys += 1;
                    continue;
                }
                writer.write(&item, keys == 0, &mut lines).map_err(Failure::Extra)?;
                lost_ttls += u64::from(writer == Writer::Object && item.expires_at_ms.is_some());
            }
            keys += 1;
            if lines.len() >= WRITE_BUFFER_BYTES {
                write(&mut lines)?;
            }
        }
        lines.extend(writer.end());
        write(&mut lines)?;
        out.finish()?;
        drop(progress);
        if lost_ttls > 0 {
            let keys = print::count(lost_ttls, "key");
            print::note(&format!(
                "omitted the TTL of {keys}; use --format jsonl or csv to keep it"
            ));
        }
        if leased_keys > 0 {
            print::note(&format!(
                "omitted {} attached to a lease; use `backup` to save leases and their keys",
                print::count(leased_keys, "key")
            ));
        } else if keys == 0 {
            print::note_wildcard(&prefix);
        }
        let revision = items.revision().unwrap_or_default();
        self.print_summary(
            &file,
            || format!("OK {} of revision {revision} in {file}", print::count(keys, "key")),
            || json!({ "revision": revision, "keys": keys }),
        )
    }

    /// Prints the summary of a command, on standard error if the data went to standard output.
    pub(super) fn print_summary(
        &self,
        file: &FileArg,
        text: impl FnOnce() -> String,
        document: impl FnOnce() -> Value,
    ) -> Result<(), Failure> {
        match file {
            FileArg::File(_) => self.print_result(|| text() + "\n", document),
            FileArg::Stdio => {
                print::note(&text());
                Ok(())
            }
        }
    }

    pub(super) async fn compact(&self, wait: bool) -> Result<(), Failure> {
        let before = self.client.compact().await?;
        let (node, old_bytes) = (&before.node_id, before.db_bytes);
        if !wait {
            return self.print_result(
                || {
                    for_terminal_or_script(
                        format!("OK {node} is compacting its file of {old_bytes} bytes\n"),
                        format!("OK {node} compacts its {old_bytes} bytes\n"),
                    )
                },
                || json!({ "node_id": node, "compacting": true, "db_bytes": old_bytes }),
            );
        }
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let status = self.client.status().await?;
            if status.node_id != *node {
                print::note(&format!(
                    "lost contact with {node}; the compaction continues in the background, unless that node has stopped"
                ));
                return Ok(());
            }
            if !status.compacting {
                let new_bytes = status.db_bytes;
                if let Some(compression) = self.client.storage_status().await?.compression {
                    check_recompression(node, &compression, status.compactions)?;
                }
                return self.print_result(
                    || {
                        for_terminal_or_script(
                            format!("OK {node}: {new_bytes} bytes (was {old_bytes})\n"),
                            format!("OK {node}: {new_bytes} bytes, there were {old_bytes}\n"),
                        )
                    },
                    || json!({ "node_id": node, "compacting": false, "db_bytes": new_bytes }),
                );
            }
        }
    }
}

/// Reports a compaction that has ended without converting all values. `compactions` is the node's count of ended ones.
fn check_recompression(
    node: &str,
    status: &CompressionStatus,
    compactions: u64,
) -> Result<(), Failure> {
    if compactions == 0 {
        return Err(Failure::Extra(format!(
            "{node} was restarted before the compaction had finished; compact again"
        )));
    }
    let Some(error) = &status.error else { return Ok(()) };
    let message = format!("{node} left some values as they were: {}", escape(error.as_bytes()));
    if status.failure().is_some() {
        return Err(Failure::Extra(message));
    }
    print::note(&message);
    Ok(())
}

/// Opens the output on a separate thread: opening a named pipe blocks until it has a reader, and Ctrl-C must be able to
/// interrupt that.
pub(super) async fn open_output(file: FileArg) -> Result<(FileArg, OutFile), Failure> {
    let opened = tokio::task::spawn_blocking(move || {
        let file = file.detect_stdout();
        let out = OutFile::create(&file)?;
        Ok((file, out))
    });
    opened.await.map_err(|why| Failure::Output(why.into()))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_fails_after_a_restart_or_if_the_setting_was_not_applied() {
        let is_ok = |setting: &str, dictionaries, error: Option<&str>, compactions| {
            let mut status = CompressionStatus::default();
            (status.setting, status.dictionaries, status.error) =
                (setting.into(), dictionaries, error.map(Into::into));
            check_recompression("node1", &status, compactions).is_ok()
        };
        assert!(is_ok("off", 0, None, 1) && is_ok("value", 0, Some("full"), 1));
        assert!(!is_ok("value", 0, None, 0));
        assert!(!is_ok("off", 0, Some("full"), 1) && !is_ok("value", 1, Some("full"), 1));
    }
}
