//! `conure-db confirm-recovery`: the operator's decision that a recovered node replaces its old cluster.

use std::process::ExitCode;

use conure_node::actors::membership::confirm_recovery;

use crate::offline::{DataDir, Failure, Verdict, run_tool};

/// Let a recovered node replace its old cluster, although that may still be in service
///
/// A recovered node that has seen its old cluster with a quorum is a rehearsal, and one that the old members reject cannot
/// decide. Stop the node, run this command, and start it again. Old members that find it at a member's address then stop
/// permanently, and their writes since the recovery are missing from the new cluster.
///
/// Exit codes: 0 on success, 2 on an error.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    dir: DataDir,
}

pub fn run(args: &Args) -> ExitCode {
    run_tool(|out| {
        let confirmed = args.dir.open_for_writing().and_then(|disk| confirm_recovery(&disk));
        let (old, directory) =
            (confirmed.map_err(Failure::cannot_open)?, args.dir.data_dir.display());
        writeln!(
            out,
            "confirmed from its next start, the node in {directory} replaces cluster {old}, whose members stop when they find it"
        )?;
        Ok(Verdict::Intact)
    })
}
