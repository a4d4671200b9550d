//! `backup`, which saves the store of a node, and the eventual store beside it if there is one.

use std::io::Write;
use std::path::PathBuf;

use serde_json::json;

use super::bulk::open_output;
use super::exit::Failure;
use super::files::FileArg;
use super::progress::Progress;
use super::run::Session;
use crate::client::{Client, ClientError, ReadOptions};

/// The extension that the backup of the eventual store adds to the name of the Raft store's.
pub const EVENTUAL_EXTENSION: &str = "eventual";

/// The arguments of `backup`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupOptions {
    pub file: FileArg,
    pub read: ReadOptions,
    pub is_plain: bool,
    pub is_raft_only: bool,
}

/// A backup that was written.
struct Saved {
    file: FileArg,
    revision: u64,
    len_bytes: u64,
}

impl Session {
    pub(super) async fn backup(&self, options: BackupOptions) -> Result<(), Failure> {
        let BackupOptions { file, read, is_plain, is_raft_only } = options;
        let has_eventual_store = !is_raft_only && self.has_eventual_store().await?;
        let second_file = has_eventual_store.then(|| file_beside(&file)).transpose()?;
        let Saved { file, revision, len_bytes } =
            self.save(&self.client, file, read, is_plain).await?;
        let mut text = format!("OK revision {revision}, {len_bytes} bytes in {file}");
        let mut document = json!({ "revision": revision, "bytes": len_bytes });
        if let Some(path) = second_file {
            let client = self.client.clone().eventual();
            let saving = self.save(&client, FileArg::File(path), ReadOptions::default(), is_plain);
            let second = saving.await.inspect_err(|_| {
                super::print::note(&format!(
                    "the Raft store is in {file}, but the eventual store was not saved"
                ));
            })?;
            text += &format!(", and the eventual store in {}", second.file);
            document["eventual"] = json!({ "revision": second.revision, "bytes": second.len_bytes, "file": second.file.to_string() });
        } else if !self.client.is_eventual() {
            move_leftover_aside(&file)?;
        }
        self.print_summary(&file, || text, || document)
    }

    async fn has_eventual_store(&self) -> Result<bool, Failure> {
        if self.client.is_eventual() {
            return Ok(false);
        }
        match self.client.clone().eventual().status().await {
            Err(ClientError::Refused { problem, .. }) if problem.status == 404 => Ok(false),
            // A user may have the right to take backups, but not to see the status.
            Err(ClientError::Refused { problem, .. }) if problem.status == 403 => Ok(true),
            status => Ok(status.map(|_| true)?),
        }
    }

    async fn save(
        &self,
        client: &Client,
        file: FileArg,
        read: ReadOptions,
        is_plain: bool,
    ) -> Result<Saved, Failure> {
        let mut backup = match is_plain {
            true => client.plain_backup(read).await?,
            false => client.backup(read).await?,
        };
        let (file, mut out) = open_output(file).await?;
        if file == FileArg::Stdio && self.is_terminal {
            let message = "a backup is binary data, which is not written to a terminal; give a file name, or redirect the output";
            return Err(Failure::Extra(message.to_owned()));
        }
        let (progress, mut len_bytes) = (Progress::new("backup", None), 0);
        let writing = async {
            while let Some(chunk) = backup.chunk().await? {
                out.write_all(&chunk).map_err(|why| out.to_failure(why))?;
                len_bytes += chunk.len() as u64;
                progress.set(len_bytes);
            }
            out.finish()
        };
        match writing.await {
            // A part of a listing may be all that its reader needs, but a part of a backup is useless.
            Err(failure) if failure.is_broken_pipe() => {
                Err(Failure::Extra("the output was closed before the end of the backup".into()))
            }
            result => result.map(|()| Saved { file, revision: backup.revision, len_bytes }),
        }
    }
}

/// Renames the second file of an earlier run, which a restore would take for a part of this backup.
#[allow(clippy::disallowed_methods, reason = "the shell's user names the file")]
fn move_leftover_aside(file: &FileArg) -> Result<(), Failure> {
    let Some(path) = file_beside(file).ok().filter(|path| path.exists()) else { return Ok(()) };
    let aside = path.with_added_extension("old");
    super::print::note(&format!(
        "{} is from an earlier backup, and becomes {}",
        path.display(),
        aside.display()
    ));
    std::fs::rename(&path, aside).map_err(|source| Failure::File { doing: "rename", path, source })
}

/// Returns the file for the eventual store.
fn file_beside(file: &FileArg) -> Result<PathBuf, Failure> {
    match file.clone().detect_stdout() {
        FileArg::File(path) if path.is_file() || !path.exists() => {
            Ok(path.with_added_extension(EVENTUAL_EXTENSION))
        }
        _ => Err(Failure::Extra(
            "the server has an eventual store too, which needs a second file; give a file name, or run `backup --raft-only` and \
             `conuresh --eventual backup`"
                .into(),
        )),
    }
}
