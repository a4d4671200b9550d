//! `conure-db check`: verifies a data directory and reports any corruption.

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use bytesize::ByteSize;
use conure_node::actors::raft::members::directory::find_fault;
use conure_shell::shell::Progress;
use conure_storage::storage::inspect::survey::{Finding, StoreSurvey, Survey, survey};
use conuredb::types::LogId;
use serde_json::{Value, json};

use crate::offline::{
    DataDir, Failure, Verdict, display_or, eventual_store_in, format_count, format_key_span,
    format_vote, open_stopped, run_tool, tree_name,
};

/// Check a stopped node's data directory for corruption
///
/// Verifies every page and every log record, and that no file is missing. Exit codes: 0 if the data is intact, 1 if it
/// is corrupt or incomplete, 2 if the directory cannot be opened.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    dir: DataDir,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> ExitCode {
    run_tool(|out| {
        let surveyed = survey_node(&args.dir).map_err(Failure::cannot_open);
        let survey = match surveyed {
            Err(Failure::CannotOpen(reason)) if args.json => {
                writeln!(out, "{}", json!({ "status": "unopened", "error": reason }))?;
                return Err(Failure::CannotOpen(reason));
            }
            surveyed => surveyed?,
        };
        if args.json {
            writeln!(out, "{}", to_json(&survey))?;
        } else {
            print(out, &survey, &args.dir.data_dir.display().to_string())?;
        }
        Ok(if survey.findings.is_empty() { Verdict::Intact } else { Verdict::Corrupt })
    })
}

/// Surveys the node's store, and adds the findings in its eventual store.
fn survey_node(dir: &DataDir) -> Result<Survey, Box<dyn Error>> {
    if let Ok(owner) = std::fs::read_to_string(dir.data_dir.join("data-dir"))
        && !dir.data_dir.join("conure.db").exists()
    {
        let owner = dir.data_dir.join(owner);
        let (log, owner) = (dir.data_dir.display(), owner.display());
        return Err(format!(
            "{log} holds only a node's log; give its data directory, {owner}, to check both"
        )
        .into());
    }
    let keys = dir.keys.load().map_err(io::Error::other)?;
    let survey_at = |directory: &Path| -> Result<Survey, Box<dyn Error>> {
        let disk = open_stopped(directory, &keys)?;
        let bar = Progress::new("check", Some(0));
        let mut survey = survey(&disk, &|done, total| bar.set_with_total(done, total))?;
        // The survey describes corrupt files in more detail.
        if survey.findings.is_empty() {
            survey.findings.extend(find_fault(disk)?);
        }
        Ok(survey)
    };
    let mut survey = survey_at(&dir.data_dir)?;
    if let Some(directory) = eventual_store_in(&dir.data_dir)? {
        let Survey { findings, unlisted, .. } = survey_at(&directory)?;
        survey.findings.extend(findings);
        survey.unlisted += unlisted;
    }
    Ok(survey)
}

fn print(out: &mut dyn Write, survey: &Survey, directory: &str) -> io::Result<()> {
    match &survey.identity {
        None => writeln!(out, "identity  none")?,
        Some(identity) => writeln!(
            out,
            "identity  {} ({:016x}) of cluster {}, {:?}",
            identity.name, identity.node_id, identity.cluster_id, identity.standing
        )?,
    }
    print_log(out, survey)?;
    match &survey.store {
        None => writeln!(out, "store     missing or cannot be opened")?,
        Some(store) => print_store(out, store)?,
    }
    for finding in &survey.findings {
        writeln!(out, "DAMAGED   {}", format_finding(finding))?;
    }
    if survey.unlisted > 0 {
        writeln!(out, "DAMAGED   and {} more findings in the store", survey.unlisted)?;
    }
    if survey.findings.is_empty() {
        return writeln!(out, "{directory} is sound");
    }
    writeln!(
        out,
        "{directory} is damaged. Check the disk. Then move the directory away and let the node rejoin its \
         cluster with an empty one, or restore a backup"
    )
}

fn print_log(out: &mut dyn Write, survey: &Survey) -> io::Result<()> {
    let log = &survey.log;
    let bytes = log.segments.iter().map(|segment| segment.len_bytes).sum();
    let records: u64 = log.segments.iter().map(|segment| segment.records).sum();
    writeln!(
        out,
        "log       {}, {}, {}, {}",
        format_count(log.segments.len(), "segment"),
        ByteSize(bytes),
        format_count(records, "record"),
        format_count(log.spares, "spare")
    )?;
    writeln!(
        out,
        "          first entry {}, last {}, purged {}, vote {}",
        display_or(log.first_index, "none"),
        display_or(log.state.last, "none"),
        display_or(log.state.purged, "none"),
        display_or(log.state.vote.as_deref().map(format_vote), "none")
    )?;
    if !log.leftover.is_empty() {
        writeln!(
            out,
            "          to be removed at the next start: {}",
            format_count(log.leftover.len(), "purged segment")
        )?;
    }
    if let Some(torn) = &log.torn {
        writeln!(
            out,
            "          {} has a torn write at byte {}: the next start truncates it; it was never acknowledged",
            torn.segment, torn.offset
        )?;
    }
    Ok(())
}

fn print_store(out: &mut dyn Write, store: &StoreSurvey) -> io::Result<()> {
    writeln!(
        out,
        "store     {} of {} live, {} free; checkpoint {}, transaction {}",
        display_or(live_bytes(store).map(ByteSize), "an unknown part"),
        ByteSize(store.file_bytes),
        display_or(store.free_bytes.map(ByteSize), "an unknown part"),
        store.meta.sequence,
        store.meta.root.txn
    )?;
    writeln!(
        out,
        "          applied {}, revision {}, {}",
        display_or(store.metadata.applied, "nothing"),
        store.metadata.revision,
        format_count(store.metadata.sessions, "client session")
    )?;
    writeln!(
        out,
        "          {:<14} {:>12} {:>9} {:>9} {:>9} {:>7} {:>6}",
        "tree", "entries", "leaves", "branches", "values", "levels", "fill"
    )?;
    for (id, _, shape) in store.trees.iter().filter(|(_, tree, _)| tree.root.is_some()) {
        writeln!(
            out,
            "          {:<14} {:>12} {:>9} {:>9} {:>9} {:>7} {:>5}%",
            format!("{} {}", id.index(), tree_name(*id)),
            shape.entries,
            shape.leaves(),
            shape.branches(),
            shape.values,
            shape.levels.len(),
            shape.total().fill_percent()
        )?;
    }
    Ok(())
}

fn live_bytes(store: &StoreSurvey) -> Option<u64> {
    store.free_bytes.map(|free| store.end_bytes() - free)
}

/// Formats a finding: its location, the affected data, and the problem.
fn format_finding(finding: &Finding) -> String {
    let mut location = format!("{}, byte {}", finding.file, finding.offset);
    if let Some(page) = finding.page {
        location += &format!(", page {page}");
    }
    if let Some((tree, keys)) = &finding.tree {
        location +=
            &format!(", tree {} {}, {}", tree.index(), tree_name(*tree), format_key_span(keys));
    }
    if let Some(entry) = finding.entry {
        location += &format!(", entry {entry}");
    }
    format!("{location}: {}", finding.problem)
}

fn to_json(survey: &Survey) -> Value {
    json!({
        "status": if survey.findings.is_empty() { "sound" } else { "damaged" },
        "findings": survey.findings.iter().map(finding_json).collect::<Vec<_>>(),
        "unlisted_findings": survey.unlisted,
        "identity": survey.identity.as_ref().map(|identity| json!({
            "name": identity.name,
            "node_id": format!("{:016x}", identity.node_id),
            "cluster_id": identity.cluster_id.to_string(),
            "standing": format!("{:?}", identity.standing).to_lowercase(),
        })),
        "log": log_json(survey),
        "store": survey.store.as_ref().map(store_json),
    })
}

fn finding_json(finding: &Finding) -> Value {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    json!({
        "file": finding.file,
        "offset": finding.offset,
        "page": finding.page,
        "tree": finding.tree.as_ref().map(|(tree, _)| tree.index()),
        "keys": finding.tree.as_ref().map(|(_, keys)| json!({
            "from": text(&keys.low),
            "below": keys.high.as_deref().map(text),
        })),
        "entry": finding.entry,
        "problem": finding.problem,
    })
}

fn log_json(survey: &Survey) -> Value {
    let log = &survey.log;
    json!({
        "segments": log.segments.iter().map(|segment| json!({
            "sequence": segment.sequence,
            "bytes": segment.len_bytes,
            "first_record": segment.first_record,
            "records": segment.records,
            "end": segment.end,
        })).collect::<Vec<_>>(),
        "spares": log.spares,
        "first_index": log.first_index,
        "last": log_id(log.state.last),
        "purged": log_id(log.state.purged),
        "vote": log.state.vote.as_deref().map(format_vote),
        "torn": log.torn.as_ref().map(|torn| json!({ "file": torn.segment, "offset": torn.offset })),
    })
}

fn store_json(store: &StoreSurvey) -> Value {
    let trees = store.trees.iter().filter(|(_, tree, _)| tree.root.is_some());
    json!({
        "file_bytes": store.file_bytes,
        "live_bytes": live_bytes(store),
        "free_bytes": store.free_bytes,
        "checkpoint": store.meta.sequence,
        "transaction": store.meta.root.txn,
        "applied": log_id(store.metadata.applied),
        "revision": store.metadata.revision,
        "sessions": store.metadata.sessions,
        "trees": trees.map(|(id, _, shape)| json!({
            "number": id.index(),
            "name": tree_name(*id),
            "entries": shape.entries,
            "leaves": shape.leaves(),
            "branches": shape.branches(),
            "values": shape.values,
            "levels": shape.levels.len(),
            "fill_percent": shape.total().fill_percent(),
        })).collect::<Vec<_>>(),
    })
}

fn log_id(id: Option<LogId>) -> Value {
    id.map_or(Value::Null, |id| json!({ "term": id.term, "index": id.index }))
}
