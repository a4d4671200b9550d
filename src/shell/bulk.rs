//! `backup` and `export`: much at once, into a file or a pipe; and `compact`, which takes as long.
//!
//! What is exported are the lines that `GET /kv?…` gives as `application/x-ndjson`, less the revisions, which mean
//! nothing in another store; so what `curl` took can be imported, too. All lines are of one revision. Keys that end with a
//! lease are left out: kept without it, a lock would be held for ever.

use std::io::Write;
use std::time::Duration;

use serde_json::{Value, json};

use super::exit::Failure;
use super::files::{FileArg, OutFile};
use super::line;
use super::print;
use super::progress::Progress;
use super::run::Session;
use crate::client::{ReadOptions, Scan};

/// How often a compaction is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Lines that are written at a time.
const WRITE_BYTES: usize = 64 * 1024;

impl Session {
    pub(super) async fn backup(&self, place: FileArg, read: ReadOptions) -> Result<(), Failure> {
        let mut backup = self.client.backup(read).await?;
        let (place, mut out) = open(place).await?;
        let (progress, mut len_bytes) = (Progress::new("backup", None), 0);
        while let Some(chunk) = backup.chunk().await? {
            out.write_all(&chunk).map_err(|why| out.failed(why))?;
            len_bytes += chunk.len() as u64;
            progress.set(len_bytes);
        }
        out.finish()?;
        drop(progress);
        let revision = backup.revision;
        self.done(
            &place,
            || format!("OK revision {revision}, {len_bytes} bytes in {place}"),
            || json!({ "revision": revision, "bytes": len_bytes }),
        )
    }

    pub(super) async fn export(&self, prefix: Vec<u8>, place: FileArg) -> Result<(), Failure> {
        let mut items = self.client.stream(Scan { prefix: prefix.into(), ..Scan::default() });
        let (place, mut out) = open(place).await?;
        let (progress, mut keys, mut len_bytes) = (Progress::new("export", None), 0_u64, 0);
        let mut lines = Vec::new();
        let mut write = |lines: &mut Vec<u8>| -> Result<(), Failure> {
            out.write_all(lines).map_err(|why| out.failed(why))?;
            len_bytes += lines.len() as u64;
            progress.set(len_bytes);
            lines.clear();
            Ok(())
        };
        while let Some(served) = items.next_line().await? {
            if !line::copy(&served, &mut lines) {
                let item = items.item_of_line()?;
                let Some(item) = item.filter(|item| item.lease.is_none()) else { continue };
                line::write(&item, &mut lines);
            }
            keys += 1;
            if lines.len() >= WRITE_BYTES {
                write(&mut lines)?;
            }
        }
        write(&mut lines)?;
        out.finish()?;
        drop(progress);
        let revision = items.revision().unwrap_or_default();
        self.done(
            &place,
            || format!("OK {keys} keys of revision {revision} in {place}"),
            || json!({ "revision": revision, "keys": keys }),
        )
    }

    /// Says how it went, where that is not taken for what was asked for.
    fn done(
        &self,
        place: &FileArg,
        text: impl FnOnce() -> String,
        document: impl FnOnce() -> Value,
    ) -> Result<(), Failure> {
        match place {
            FileArg::File(_) => self.answer(|| text() + "\n", document),
            FileArg::Standard => {
                print::note(&text());
                Ok(())
            }
        }
    }

    pub(super) async fn compact(&self, wait: bool) -> Result<(), Failure> {
        let before = self.client.compact().await?;
        let (node, was) = (&before.node_id, before.db_bytes);
        if !wait {
            return self.answer(
                || format!("OK {node} compacts its {was} bytes\n"),
                || json!({ "node_id": node, "compacting": true, "db_bytes": was }),
            );
        }
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            let status = self.client.status().await?;
            if status.node_id != *node {
                print::note(&format!("{node} does not answer any more; it goes on by itself"));
                return Ok(());
            }
            if !status.compacting {
                let now = status.db_bytes;
                return self.answer(
                    || format!("OK {node}: {now} bytes, there were {was}\n"),
                    || json!({ "node_id": node, "compacting": false, "db_bytes": now }),
                );
            }
        }
    }
}

/// Opens what is to be written, on a thread of its own: a pipe waits for its reader, and Ctrl-C has to end that.
async fn open(place: FileArg) -> Result<(FileArg, OutFile), Failure> {
    let opened = tokio::task::spawn_blocking(move || {
        let place = place.or_standard();
        let out = OutFile::create(&place)?;
        Ok((place, out))
    });
    opened.await.map_err(|why| Failure::Output(why.into()))?
}
