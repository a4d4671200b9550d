//! `conure-db inspect`: dumps the files of a data directory. docs/FORMAT.md explains the fields.

mod log;
mod page;

use std::io::Write;
use std::process::ExitCode;

use clap::Subcommand;
use conure_shell::shell::for_terminal_or_script;
use conure_storage::storage::TreeId;
use conure_storage::storage::inspect::{Meta, MetaError, PageRef, StoreFile};
use conure_storage::storage::kv::layout::KvMetadata;
use conure_storage::storage::kv::{FILE, TREE_NAMES};

use crate::offline::{
    DataDir, Failure, Verdict, display_or, format_count, format_key_span, run_tool, tree_name,
};

/// Dump the on-disk structures of a stopped node's data directory
///
/// Without a subcommand, shows the meta pages and the log. Exit codes: 0 on success, 1 if the data shown is corrupt, 2
/// if the directory cannot be opened or the requested item does not exist.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    dir: DataDir,
    #[command(subcommand)]
    command: Option<InspectCommand>,
}

#[derive(Subcommand)]
enum InspectCommand {
    /// Show both meta pages, and which one is current
    Meta,
    /// Show one page: header, checksum and cells
    Page {
        /// Page number
        number: u64,
    },
    /// Show the shape of a B+tree: levels, nodes and fill factor
    Tree {
        /// Name or number of the tree, as listed by `inspect meta`
        tree: String,
    },
    /// List the log segments
    Log,
    /// Show the header and records of one log segment
    Segment {
        /// Sequence number of the segment, as listed by `inspect log`
        sequence: u32,
    },
}

pub fn run(args: &Args) -> ExitCode {
    run_tool(|out| {
        let disk = args.dir.open().map_err(Failure::cannot_open)?;
        let store = || {
            let file = StoreFile::open(&*disk).map_err(Failure::cannot_open)?;
            file.ok_or_else(|| {
                Failure::CannotOpen(format!("{}: file not found", disk.locate(FILE)))
            })
        };
        match &args.command {
            None => {
                let verdicts = [show_meta_pages(out, &store()?)?, log::segments(out, &*disk)?];
                Ok(if verdicts.contains(&Verdict::Corrupt) {
                    Verdict::Corrupt
                } else {
                    Verdict::Intact
                })
            }
            Some(InspectCommand::Meta) => show_meta_pages(out, &store()?),
            Some(InspectCommand::Page { number }) => page::show(out, &store()?, *number),
            Some(InspectCommand::Tree { tree }) => show_tree(out, &store()?, parse_tree(tree)?),
            Some(InspectCommand::Log) => log::segments(out, &*disk),
            Some(InspectCommand::Segment { sequence }) => log::segment(out, &*disk, *sequence),
        }
    })
}

fn show_meta_pages(out: &mut dyn Write, store: &StoreFile) -> Result<Verdict, Failure> {
    writeln!(out, "{}, {} bytes", store.location(), store.len_bytes())?;
    let current = store.meta();
    for (number, page) in store.meta_pages().iter().enumerate() {
        let is_current = matches!((page, &current), (Ok(page), Ok(meta)) if page == meta);
        print_meta(out, number as u64, page.as_ref(), is_current)?;
    }
    match current {
        Err(error) if !error.is_corrupt() => Err(Failure::cannot_open(error)),
        _ if store.meta_pages().iter().all(Result::is_ok) => Ok(Verdict::Intact),
        _ => Ok(Verdict::Corrupt),
    }
}

/// Prints a meta page field by field.
fn print_meta(
    out: &mut dyn Write,
    number: u64,
    page: Result<&Meta, &MetaError>,
    is_current: bool,
) -> std::io::Result<()> {
    let meta = match page {
        Ok(meta) => meta,
        Err(error) => return writeln!(out, "meta page {number}: {error}"),
    };
    writeln!(
        out,
        "meta page {number}{}",
        if is_current { for_terminal_or_script(", current", ", in force") } else { "" }
    )?;
    writeln!(out, "  checkpoint   {}", meta.sequence)?;
    writeln!(out, "  transaction  {}", meta.root.txn)?;
    writeln!(out, "  end          {} pages", meta.end)?;
    writeln!(
        out,
        "  map root     {}",
        display_or(meta.map.map(format_page_ref), "none (no free pages)")
    )?;
    let metadata = KvMetadata::decode(&meta.root.metadata);
    writeln!(
        out,
        "  metadata     applied {}, revision {}, {}",
        display_or(metadata.applied, "nothing"),
        metadata.revision,
        format_count(metadata.sessions, "client session")
    )?;
    for id in TreeId::all() {
        let tree = meta.root.tree(id);
        if let Some(root) = tree.root {
            let name = format!("{} {}", id.index(), tree_name(id));
            writeln!(out, "  tree {name:<14} {} entries, {}", tree.len, format_page_ref(root))?;
        }
    }
    Ok(())
}

fn show_tree(out: &mut dyn Write, store: &StoreFile, id: TreeId) -> Result<Verdict, Failure> {
    let (shape, corruptions, corruption_count) = store.shape(id).map_err(Failure::cannot_open)?;
    writeln!(out, "tree {} {}: {} entries", id.index(), tree_name(id), shape.entries)?;
    if shape.values > 0 {
        writeln!(out, "{} large values in {} overflow pages", shape.values, shape.value_pages)?;
    }
    writeln!(
        out,
        "{:>5} {:>10} {:>12} {:>6} {:>12} {:>9} {:>12}",
        "level", "nodes", "cells", "fill", "cells/node", "key", "prefix"
    )?;
    for (number, level) in shape.levels.iter().enumerate().rev() {
        let average = |sum: u64, total: u64| sum as f64 / total.max(1) as f64;
        writeln!(
            out,
            "{number:>5} {:>10} {:>12} {:>5}% {:>12.1} {:>7.1} B {:>10.1} B",
            level.nodes,
            level.cells,
            level.fill_percent(),
            average(level.cells, level.nodes),
            average(level.key_bytes, level.cells),
            average(level.prefix_bytes, level.nodes)
        )?;
    }
    for corruption in &corruptions {
        let keys = corruption.tree.as_ref().map(|(_, keys)| format_key_span(keys));
        writeln!(
            out,
            "DAMAGED: page {}, {}: {}",
            corruption.page,
            display_or(keys, "free space"),
            corruption.error
        )?;
    }
    if corruption_count > corruptions.len() as u64 {
        writeln!(
            out,
            "DAMAGED: and {} more findings",
            corruption_count - corruptions.len() as u64
        )?;
    }
    Ok(if corruption_count == 0 { Verdict::Intact } else { Verdict::Corrupt })
}

fn parse_tree(text: &str) -> Result<TreeId, Failure> {
    let named = TREE_NAMES.iter().find(|(_, name)| *name == text).map(|(id, _)| *id);
    let numbered = || TreeId::all().find(|id| id.index().to_string() == text);
    named.or_else(numbered).ok_or_else(|| {
        let names: Vec<&str> = TREE_NAMES.iter().map(|(_, name)| *name).collect();
        let max_index = TreeId::all().count() - 1;
        Failure::CannotOpen(format!(
            "unknown tree {text:?}: expected one of {}, or a number from 0 to {max_index}",
            names.join(", ")
        ))
    })
}

/// Formats a page reference: the page numbers, and the transaction that is expected to have written them (their
/// "birth").
fn format_page_ref(at: PageRef) -> String {
    let pages = if at.span == 1 { String::new() } else { format!(" to {}", at.end() - 1) };
    format!("page {}{pages}, birth {}", at.number, at.birth)
}
