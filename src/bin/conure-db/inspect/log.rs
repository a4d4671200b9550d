//! Dumps the list of log segments, or the records of one segment.

use std::io::Write;

use conure_shell::shell::for_terminal_or_script;
use conure_storage::storage::disk::Disk;
use conure_storage::storage::log::inspect::{dump, survey};
use conure_storage::storage::log::{LogError, LogState};

use crate::offline::{Failure, Verdict, display_or, format_count, format_vote};

pub fn segments(out: &mut dyn Write, disk: &dyn Disk) -> Result<Verdict, Failure> {
    let survey = survey(disk).map_err(Failure::cannot_open)?;
    writeln!(
        out,
        "log: {}, {}",
        format_count(survey.segments.len(), "segment"),
        format_count(survey.spares, "spare")
    )?;
    writeln!(
        out,
        "  {} {}",
        for_terminal_or_script("final state:", "ends with"),
        format_state(&survey.state)
    )?;
    for segment in &survey.segments {
        writeln!(
            out,
            "  segment {}: records {} to {}, bytes up to {} of {}, {}",
            segment.sequence,
            segment.first_record,
            (segment.first_record + segment.records).saturating_sub(1),
            segment.end,
            segment.len_bytes,
            segment.file
        )?;
    }
    if let Some(torn) = &survey.torn {
        writeln!(
            out,
            "  {} at byte {} of {}",
            for_terminal_or_script("torn write", "torn"),
            torn.offset,
            torn.segment
        )?;
    }
    for corruption in &survey.damages {
        writeln!(out, "  DAMAGED: {corruption}")?;
    }
    Ok(if survey.damages.is_empty() { Verdict::Intact } else { Verdict::Corrupt })
}

pub fn segment(out: &mut dyn Write, disk: &dyn Disk, sequence: u32) -> Result<Verdict, Failure> {
    let segment = match dump(disk, sequence) {
        Ok(Some(segment)) => segment,
        Ok(None) => {
            let message = format!("{}: segment {sequence} not found", disk.locate(""));
            return Err(Failure::CannotOpen(message));
        }
        Err(error @ LogError::Corrupt { .. }) => {
            writeln!(out, "DAMAGED: {error}")?;
            return Ok(Verdict::Corrupt);
        }
        Err(error) => return Err(Failure::cannot_open(error)),
    };
    writeln!(out, "{}, {} bytes", segment.file, segment.len_bytes)?;
    writeln!(out, "  sequence      {}", segment.sequence)?;
    writeln!(out, "  nonce         {:016x}", segment.nonce)?;
    writeln!(out, "  first record  {}", segment.first_record)?;
    writeln!(
        out,
        "  {:<13} {}",
        for_terminal_or_script("prior state", "before it"),
        format_state(&segment.state)
    )?;
    writeln!(
        out,
        "{:>10} {:>10} {:>10}  {:<9} {:<14} payload",
        "byte", "record", "synced", "kind", "id"
    )?;
    for record in &segment.records {
        writeln!(
            out,
            "{:>10} {:>10} {:>10}  {:<9} {:<14} {} bytes",
            record.offset,
            record.number,
            record.synced,
            record.kind,
            display_or(record.id, ""),
            record.payload_bytes
        )?;
    }
    writeln!(out, "{:>10} end of the records", segment.end)?;
    match segment.tail {
        Ok(None) => Ok(Verdict::Intact),
        Ok(Some(torn)) => {
            writeln!(out, "{:>10} torn write: the rest was never acknowledged", torn.offset)?;
            Ok(Verdict::Intact)
        }
        Err(corruption) => {
            writeln!(out, "DAMAGED: {corruption}")?;
            Ok(Verdict::Corrupt)
        }
    }
}

fn format_state(state: &LogState) -> String {
    format!(
        "last {}, purged {}, vote {}",
        display_or(state.last, "none"),
        display_or(state.purged, "none"),
        display_or(state.vote.as_deref().map(format_vote), "none")
    )
}
