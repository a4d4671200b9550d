//! Dumps one page of the store.

use std::io::{self, Write};

use conure_shell::shell::for_terminal_or_script;
use conure_storage::storage::inspect::StoreFile;
use conure_storage::storage::inspect::page::{Body, CellPayload, Content, NodeDump};

use super::{format_page_ref, print_meta};
use crate::offline::{Failure, Verdict, display_or, quoted};

pub fn show(out: &mut dyn Write, store: &StoreFile, number: u64) -> Result<Verdict, Failure> {
    let Some(page) = store.page(number).map_err(Failure::cannot_open)? else {
        let len = store.len_bytes();
        let message = format!(
            "{}: page {number} is beyond the end of the file ({len} bytes)",
            store.location()
        );
        return Err(Failure::CannotOpen(message));
    };
    let state = match page.is_live {
        Some(true) => "live",
        Some(false) => "free (contents are stale or empty)",
        None => "live or free (the free map cannot tell)",
    };
    writeln!(out, "page {number}, byte {}, {} bytes, {state}", page.offset, page.len_bytes)?;
    let is_free = page.is_live == Some(false);
    match page.content {
        Content::Meta { meta, in_force } => {
            let meta = meta.as_deref();
            print_meta(out, number, meta, in_force)?;
            Ok(if meta.is_ok() { Verdict::Intact } else { Verdict::Corrupt })
        }
        Content::Other { first_bytes } => {
            writeln!(out, "no page begins here; the first bytes are {}", quoted(&first_bytes))?;
            Ok(Verdict::Intact)
        }
        Content::Extent { kind, reference, checksum, damage: corruption, body } => {
            let kind = kind.map(|kind| format!("{kind:?}").to_lowercase());
            writeln!(out, "  kind      {}", display_or(kind, "unknown"))?;
            writeln!(
                out,
                "  {:<9} {}",
                for_terminal_or_script("header", "says"),
                format_page_ref(reference)
            )?;
            let comparison =
                if checksum.stored == checksum.computed { "matches" } else { "does NOT match" };
            let (stored, computed) = (checksum.stored, checksum.computed);
            writeln!(
                out,
                "  checksum  {stored:08x} stored, {computed:08x} computed: {comparison}"
            )?;
            if let Some(body) = body {
                print_body(out, &body)?;
            }
            let Some(corruption) = corruption else { return Ok(Verdict::Intact) };
            writeln!(out, "  DAMAGED: {corruption}")?;
            // Corruption in a free page is harmless, since the page is never read.
            Ok(if is_free { Verdict::Intact } else { Verdict::Corrupt })
        }
    }
}

fn print_body(out: &mut dyn Write, body: &Body) -> io::Result<()> {
    match body {
        Body::Node(node) => print_node(out, node),
        Body::Value { len_bytes, first_bytes } => {
            writeln!(out, "  payload   {len_bytes} bytes, first {}", quoted(first_bytes))
        }
        Body::MapRoot(groups) => {
            writeln!(out, "  map root of {} groups", groups.len())?;
            for (number, (page, free)) in groups.iter().enumerate() {
                let page = display_or(page.map(format_page_ref), "no page (entirely free)");
                writeln!(out, "  group {number:<5} {free:>6} free, {page}")?;
            }
            Ok(())
        }
        Body::MapGroup { pages: Some(pages), live } => {
            let free = (pages.end - pages.start).saturating_sub((*live).into());
            writeln!(
                out,
                "  map of pages {} to {}: {live} live, {free} free",
                pages.start,
                pages.end - 1
            )
        }
        Body::MapGroup { pages: None, live } => {
            writeln!(out, "  map page not referenced by the map root: {live} live")
        }
    }
}

fn print_node(out: &mut dyn Write, node: &NodeDump) -> io::Result<()> {
    let NodeDump { level, prefix, used_bytes, dead_bytes, cells } = node;
    writeln!(out, "  level     {level}")?;
    writeln!(out, "  cells     {}, {used_bytes} bytes used, {dead_bytes} dead", cells.len())?;
    writeln!(out, "  prefix    {} bytes, {}", prefix.len(), quoted(prefix))?;
    for (slot, cell) in cells.iter().enumerate() {
        let payload = match cell.carries {
            CellPayload::Value { len_bytes } => format!("value of {len_bytes} bytes"),
            CellPayload::LongValue { len_bytes, head_bytes, page } => {
                format!(
                    "value of {len_bytes} bytes, {head_bytes} here, the rest on {}",
                    format_page_ref(page)
                )
            }
            CellPayload::Child(page) => format!("child on {}", format_page_ref(page)),
        };
        writeln!(out, "  {slot:>4} at {:>5}  {}  {payload}", cell.offset, quoted(&cell.key))?;
    }
    Ok(())
}
