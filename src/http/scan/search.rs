//! Pages of the keys that contain a substring. There is no index, so a page ends after a fixed amount of work even if it is
//! empty. Only the values of matching keys are read.

use std::sync::Arc;

use memchr::memmem::Finder;
use tokio::time::Instant;

use super::cursor::ScanPlan;
use super::page::{LARGE_ENTRY_BYTES, MAX_PAGE_BYTES, Page, PageError, Writer};
use crate::frontend::reads::Reads;
use crate::http::admission::MemoryHold;
use crate::http::kv::item;
use crate::types::Record;
use conure_node::actors::messages::View;

/// The number and the total length of the keys that one page examines.
const MAX_EXAMINED_KEYS: usize = 50_000;
const MAX_EXAMINED_BYTES: usize = 8 << 20;

/// Writes the next page of `plan`, with at most `limit` items.
pub(crate) async fn build(
    reads: &Reads,
    view: &Arc<dyn View>,
    mut plan: ScanPlan,
    limit: usize,
    deadline: Instant,
    hold: &mut MemoryHold,
) -> Result<Page, PageError> {
    let substring = plan.substring.clone().unwrap_or_default();
    let (finder, mut writer) = (Finder::new(&substring), Writer::new());
    let mut entries = reads.scan(view, &plan.range, plan.reverse, true, usize::MAX);
    let (mut examined_keys, mut examined_bytes, mut last) = (0, 0, None);
    let mut is_late = false;
    while examined_keys < MAX_EXAMINED_KEYS && examined_bytes < MAX_EXAMINED_BYTES && !is_late {
        let Some((key, mut record)) = entries.next().await.transpose()? else {
            return Ok(Page { entries: writer.entries, json: writer.finish(false), next: None });
        };
        if finder.find(key.as_bytes()).is_some() {
            if writer.entries >= limit || writer.len_bytes() >= MAX_PAGE_BYTES {
                break;
            }
            let read = async || {
                let found = if plan.keys_only { None } else { reads.get(view, &key).await? };
                Ok::<_, PageError>(found.unwrap_or_else(|| record.clone()))
            };
            let size = |record: &Record| item::max_item_bytes(&key, record, plan.keys_only);
            record = if writer.entries == 0 {
                hold.read_within(deadline.saturating_duration_since(Instant::now()), read, size)
                    .await?
            } else {
                read().await?
            };
            if writer.entries > 0 && !hold.try_grow(writer.len_bytes() + size(&record)) {
                break;
            }
            writer.item(&key, &record, plan.keys_only);
        }
        examined_keys += 1;
        examined_bytes += key.as_bytes().len();
        last = Some(key);
        let is_large = record.value.len() >= LARGE_ENTRY_BYTES;
        if is_large {
            reads.pause_after_batch().await;
        }
        if is_large || entries.is_between_batches() {
            is_late = Instant::now() >= deadline;
        }
    }
    if let Some(key) = last {
        plan.advance_past(&key, None);
    }
    Ok(Page { entries: writer.entries, json: writer.finish(false), next: Some(plan) })
}
