//! `count_only` and `usage`: the number and the size of the keys of a range, and of each of its common prefixes.
//!
//! A common prefix takes a few descents, however many keys it has. Keys without a delimiter have to be read, because a common prefix
//! may follow any of them.

use std::sync::Arc;

use tokio::task::yield_now;
use tokio::time::Instant;

use super::cursor::ScanPlan;
use super::page::{ENTRIES_PER_YIELD, MAX_PAGE_BYTES, PageError};
use crate::api::usage::{PrefixUsage, Usage};
use crate::frontend::admission::MemoryHold;
use crate::frontend::reads::Reads;
use crate::http::error::{Code, Problem};
use crate::http::kv::item;
use crate::types::KeyRange;
use conure_node::actors::messages::{self, Measurement, View};

/// The number of keys and common prefixes after which a page ends: about 20 ms of work.
const MAX_PAGE_ENTRIES: usize = 100_000;

/// Measures a range, or fails at the deadline.
pub(crate) async fn measure(
    reads: &Reads,
    view: &Arc<dyn View>,
    range: KeyRange,
    with_bytes: bool,
    deadline: Instant,
) -> Result<messages::Usage, PageError> {
    let mut measurement = Measurement::new(range, with_bytes);
    loop {
        if let Some(usage) = reads.measure(view, &mut measurement).await? {
            return Ok(usage);
        }
        reads.set_deadline(deadline);
        if Instant::now() >= deadline {
            let detail = "timed out while counting keys; count smaller ranges";
            return Err(PageError::Refused(Problem::new(Code::Timeout, detail)));
        }
    }
}

/// Measures the range of `plan` and up to `limit` of its common prefixes. Also returns the remainder of the scan.
pub(crate) async fn build(
    reads: &Reads,
    view: &Arc<dyn View>,
    mut plan: ScanPlan,
    limit: usize,
    deadline: Instant,
    hold: &mut MemoryHold,
) -> Result<(Usage, Option<ScanPlan>), PageError> {
    let total = measure(reads, view, plan.range.clone(), true, deadline).await?;
    let mut page = Usage::default();
    (page.count, page.bytes, page.revision) = (total.keys, total.bytes, view.revision());
    if plan.delimiter.is_none() {
        return Ok((page, None));
    }
    // The last common prefix needs time too.
    let end_at = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
    plan.keys_only = true;
    let (mut entries, mut seen, mut json_bytes) = (plan.scan(reads, view, 1), 0, 0);
    let mut is_full = false;
    while let Some(entry) = entries.next().await {
        let (key, _) = entry?;
        if is_full {
            return Ok((page, Some(plan)));
        }
        let prefix = plan.common_prefix(&key);
        let range = prefix.clone().map(|it| KeyRange::prefix(it).intersect(&plan.range));
        plan.advance_past(&key, prefix.as_ref());
        seen += 1;
        if let Some((prefix, range)) = prefix.zip(range) {
            json_bytes += item::max_json_bytes(prefix.len());
            hold.wait_with(json_bytes, json_bytes, deadline).await?;
            let usage = measure(reads, view, range, true, deadline).await?;
            page.common_prefixes.push(PrefixUsage::new(prefix, usage.keys, usage.bytes));
            entries = plan.scan(reads, view, 1);
        } else if seen % ENTRIES_PER_YIELD != 0 {
            continue;
        }
        yield_now().await;
        is_full = page.common_prefixes.len() >= limit
            || json_bytes >= MAX_PAGE_BYTES
            || seen >= MAX_PAGE_ENTRIES
            || Instant::now() >= end_at;
    }
    Ok((page, None))
}
