//! `conure-db recover`: builds a new single-node cluster from the data of a node that survived a loss of quorum.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use conuredb::actors::raft::members::recover::Survivor;
use conuredb::storage::backup::restore::{NewNode, Restored};
use conuredb::storage::disk::{Disk, OverlayDisk};

use crate::backup::{describe_cluster, new_node, next_revision_line, start_instructions};
use crate::keys::KeySource;
use crate::offline::{
    Failure, Verdict, data_dir, display_or, format_count, open_stopped, open_target, run_tool,
};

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
    #[command(flatten)]
    keys: KeySource,
}

pub fn run(args: &Args) -> ExitCode {
    run_tool(|out| {
        let keys = args.keys.load()?;
        let source = open_stopped(&args.data_dir, &keys).map_err(Failure::cannot_open)?;
        // Run crash recovery on an in-memory overlay, so that the directory is not modified: it may hold the only
        // remaining copy of the cluster's data.
        let disk = OverlayDisk::new(source).map_err(Failure::cannot_open)?;
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let survivor = Survivor::open(&disk).map_err(Failure::cannot_open)?;
        out.write_all(describe(&survivor).as_bytes())?;
        if !args.quorum_is_lost {
            writeln!(
                out,
                "dry run, nothing was written; pass --quorum-is-lost if a majority of the voters is permanently lost"
            )?;
            // Nothing is corrupt. This verdict only selects exit status 1.
            return Ok(Verdict::Corrupt);
        }
        let node = new_node(&survivor.identity.name)?;
        let into = open_target(&args.into, &keys)?;
        let last = survivor.last;
        let outcome = survivor.recover(&into, &node).map_err(Failure::cannot_open)?;
        out.write_all(describe_recovery(args, &node, &outcome).as_bytes())?;
        writeln!(
            out,
            "MISSING   any writes that the old cluster acknowledged after entry {last}; this node cannot \
             determine how many there are"
        )?;
        Ok(Verdict::Intact)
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
            "          join the other nodes with empty data directories: --seeds http://this-node:8081\n"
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
