//! `conure-db recover`: builds a new single-node cluster from the data of a node that survived a loss of quorum.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use conure_base::config;
use conure_base::protections::ProtectionKind;
use conure_node::actors::raft::members::recover::{REMEDY, RecoverError, Survivor};
use conure_storage::storage::backup::restore::{NewDirectory, NewNode, Restored};
use conure_storage::storage::disk::{Disk, FileDisk, OverlayDisk};
use conure_storage::storage::encryption::{Keyring, Rekey};
use conure_storage::storage::error::StorageError;
use conure_storage::storage::identity::{IdentityError, Standing};
use conure_storage::storage::log::LogError;
use conure_storage::storage::marker::Marker;
use conuredb::types::Compression;

use crate::backup::{
    describe_cluster, new_node, next_revision_line, node_name, start_instructions,
};
use crate::keys::KeySource;
use crate::offline::{
    Failure, Verdict, data_dir, display_or, eventual_store_in, format_count, open_stopped,
    open_target, run_tool,
};
use crate::serve::EVENTUAL_DIR;

/// Rebuild a single-node cluster from a surviving node after a permanent loss of quorum
///
/// Reads the data directory of a stopped node, and creates a new directory for a cluster with a new ID. Choose the
/// survivor with the most recent log: run this command without --quorum-is-lost on each one, and compare their last
/// entries. The survivor's directory is not modified, and may be a copy on a read-only disk.
///
/// Writes that the old cluster acknowledged but this node had not received are lost. Writes that this node received but
/// that were never acknowledged may be present. Start the new node at the survivor's Raft address: members of the old
/// cluster that return find it there, and stop.
///
/// Exit codes: 0 on success, 1 after a dry run (without --quorum-is-lost), 2 on an error.
#[derive(clap::Args)]
pub struct Args {
    /// Data directory of the surviving node
    #[arg(long, value_name = "DIR", env = "CONURE_DATA_DIR", default_value = "./data", value_parser = data_dir())]
    data_dir: PathBuf,
    /// Data directory to create; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    into: PathBuf,
    /// Confirm that a majority of the voters is permanently lost; without this flag, nothing is written
    #[arg(long)]
    quorum_is_lost: bool,
    /// Use whatever is intact if files are missing or corrupt, and report the losses
    #[arg(long)]
    salvage: bool,
    /// Name of the new node, if the survivor's identity is lost; by default that of the first member
    #[arg(long, value_name = "NAME", requires = "salvage", value_parser = node_name)]
    node_id: Option<String>,
    /// Compression of the values in the log: value or off [default: CONURE_STORAGE__COMPRESSION, or value]
    #[arg(long, value_name = "HOW")]
    compression: Option<String>,
    #[command(flatten)]
    keys: KeySource,
}

pub fn run(args: &Args) -> ExitCode {
    run_tool(|out| {
        let keys = args.keys.load()?;
        let compression =
            config::compression(args.compression.as_deref()).map_err(Failure::CannotOpen)?;
        let protections = client_protections(&args.data_dir, &keys);
        let (survivor, losses) = open(&args.data_dir, &keys, args.salvage, compression)
            .map_err(|error| Failure::CannotOpen(explain(&error)))?;
        let (eventual, eventual_losses) = open_eventual_store(args, &keys, compression)?.unzip();
        out.write_all(describe(&survivor).as_bytes())?;
        if survivor.identity.standing == Standing::Removed {
            writeln!(
                out,
                "WARNING   this node was removed from its cluster, and has none of the later writes; prefer a member or a newer backup"
            )?;
        }
        for loss in losses {
            writeln!(out, "WARNING   {loss}")?;
        }
        for loss in eventual_losses.into_iter().flatten() {
            writeln!(out, "WARNING   in the eventual store, {loss}")?;
        }
        if !args.quorum_is_lost {
            writeln!(
                out,
                "dry run, nothing was written; pass --quorum-is-lost if a majority of the voters is permanently lost"
            )?;
            // Nothing is corrupt. This verdict only selects exit status 1.
            return Ok(Verdict::Corrupt);
        }
        let node = new_node(args.node_id.as_ref().unwrap_or(&survivor.identity.name))?;
        let into = open_target(&args.into, &keys)?;
        // The eventual store comes first, so that a directory which can start is complete. The claim tests that it is empty.
        if let Some(eventual) = eventual {
            let _claim = NewDirectory::create(&into, &node).map_err(Failure::cannot_open)?;
            let path = args.into.join(EVENTUAL_DIR);
            let disk = open_target(&path, &keys)?;
            eventual.recover(&disk, &new_node(&node.name)?).map_err(Failure::cannot_open)?;
            crate::eventual::detach(&*disk).map_err(Failure::cannot_open)?;
            writeln!(
                out,
                "recovered the eventual store into {}; start the node with --eventual",
                path.display()
            )?;
        }
        let last = survivor.last;
        let outcome = survivor.recover(&into, &node).map_err(Failure::cannot_open)?;
        if !protections.is_empty() {
            Marker::PROTECTIONS.write(&*into, &protections).map_err(Failure::cannot_open)?;
        }
        out.write_all(describe_recovery(args, &node, &outcome).as_bytes())?;
        writeln!(
            out,
            "MISSING   any writes that the old cluster acknowledged after entry {last}; this node cannot \
             determine how many there are"
        )?;
        Ok(Verdict::Intact)
    })
}

/// Returns the survivor's record of the credentials that it has required of clients. A salvage may find none.
fn client_protections(directory: &Path, keys: &Keyring) -> String {
    let recorded = open_stopped(directory, keys).and_then(|disk| Marker::PROTECTIONS.read(&*disk));
    let recorded = recorded.ok().flatten().unwrap_or_default();
    let guards_clients = |name: &&str| {
        matches!(name.parse(), Ok(ProtectionKind::Login | ProtectionKind::ClientCertAuth))
    };
    Vec::from_iter(recorded.split_whitespace().filter(guards_clients)).join(" ")
}

/// A survivor, and what a salvage has left out.
type Opened = (Survivor, Vec<&'static str>);

/// Reads a directory behind an in-memory overlay, which receives the writes of the crash recovery. It may hold the only
/// remaining copy of the cluster's data.
fn open(
    directory: &Path,
    keys: &Keyring,
    salvages: bool,
    compression: Compression,
) -> Result<Opened, RecoverError> {
    let open_disk = || match open_stopped(directory, keys) {
        // The separate directory of the log is gone.
        Err(error) if salvages && error.kind() == io::ErrorKind::NotFound => {
            Ok(Rekey::plan(Arc::new(FileDisk::open_read_only(directory)?), keys)?.reader())
        }
        disk => disk,
    };
    let overlay = open_disk().and_then(OverlayDisk::new);
    let file = directory.display().to_string();
    let disk: Arc<dyn Disk> =
        Arc::new(overlay.map_err(|source| IdentityError::Io { file, source })?);
    if salvages {
        Survivor::salvage(&disk, compression)
    } else {
        Ok((Survivor::open(&disk, compression)?, Vec::new()))
    }
}

/// Describes an error. Those about corruption advise a node to discard its files, which a survivor must not do.
fn explain(error: &RecoverError) -> String {
    match error {
        RecoverError::Log(LogError::Corrupt { segment: file, .. })
        | RecoverError::Storage(
            StorageError::Corrupt { file, .. } | StorageError::NoMeta { file, .. },
        )
        | RecoverError::Identity(IdentityError::Damaged { file, .. }) => {
            format!("{file} is damaged; `conure-db check` has the details. {REMEDY}")
        }
        RecoverError::NoNode { .. } => {
            format!("{error}. Check the path; --salvage reads a store without its identity")
        }
        _ => error.to_string(),
    }
}

/// Reads the eventually consistent store that ran alongside the survivor, if there is one.
fn open_eventual_store(
    args: &Args,
    keys: &Keyring,
    compression: Compression,
) -> Result<Option<Opened>, Failure> {
    let Some(directory) = eventual_store_in(&args.data_dir).map_err(Failure::cannot_open)? else {
        return Ok(None);
    };
    open(&directory, keys, args.salvage, compression).map(Some).map_err(|error| {
        let (path, error) = (directory.display(), explain(&error));
        Failure::CannotOpen(format!(
            "cannot read the eventual store; to recover without it, move {path} away: {error}"
        ))
    })
}

fn describe(survivor: &Survivor) -> String {
    let identity = &survivor.identity;
    let members: Vec<String> = survivor
        .members
        .iter()
        .map(|member| {
            format!("{} ({})", member.name, if member.voter { "voter" } else { "learner" })
        })
        .collect();
    format!(
        "survivor  {} of cluster {}, whose members were {}\n          checkpoint {}, {} in the log after it, last entry {}\n",
        identity.name,
        identity.cluster_id,
        display_or((!members.is_empty()).then(|| members.join(", ")), "unknown"),
        display_or(survivor.checkpoint, "none"),
        format_count(survivor.replayed, "record"),
        survivor.last,
    )
}

fn describe_recovery(args: &Args, node: &NewNode, outcome: &Restored) -> String {
    let directory = args.into.display();
    let join_hint = match outcome.is_eventual {
        true => "",
        false => {
            "          give it the survivor's Raft address, at which old members that return look for it\n          join the other nodes with empty data directories: --seeds http://this-node:8081\n"
        }
    };
    format!(
        "recovered revision {} into {directory}, as {} of {}\n{}{}\n{join_hint}",
        outcome.about.revision,
        node.name,
        describe_cluster(node, outcome),
        next_revision_line(outcome),
        start_instructions(node, &args.into, &args.keys, outcome, None),
    )
}
