//! The exchange of applied log entries between members.
//!
//! A node that has caught up through a snapshot lacks the entries before it. If it becomes the leader before the
//! continuous backup has those entries, it reads them from a member that kept them.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use super::context::Context;
use super::members::admin::peer_node;
use super::replication::peers::{Lane, PeerError, Timeout};
use super::rpc::{Request, Response};
use crate::actors::messages::{Member, RequestError};
use crate::storage::log::{LogEntry, LogError};
use crate::types::LogId;

/// The size of the entries in one response, unless the first is larger.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
const TIMEOUT: Timeout = Timeout::Stall(Duration::from_secs(5));

impl Context {
    /// Reads the first entries of `range` from a member. Returns none unless it has applied all of them and kept them.
    pub(crate) async fn read_applied_log(
        &self,
        member: &Member,
        range: Range<u64>,
    ) -> Result<Vec<LogEntry>, PeerError> {
        let request = Request::ReadApplied { first: range.start, end: range.end };
        let node = peer_node(member, false);
        let response =
            self.peers.ask_with(member.node_id, &node, Lane::Snapshot, &request, TIMEOUT);
        let Response::Entries(entries) = response.await? else { return Ok(Vec::new()) };
        let to_entry = |(index, (term, payload))| LogEntry { id: LogId { term, index }, payload };
        Ok(range.zip(entries).map(to_entry).collect())
    }
}

/// Handles [`Request::ReadApplied`].
pub(super) fn serve(context: &Context, range: Range<u64>) -> Result<Response, RequestError> {
    let entries = read(context, range)
        .map_err(|error| RequestError::Storage { detail: error.to_string() })?;
    let with_term = |entry: LogEntry| -> (u64, Bytes) { (entry.id.term, entry.payload) };
    Ok(Response::Entries(entries.into_iter().map(with_term).collect()))
}

fn read(context: &Context, range: Range<u64>) -> Result<Vec<LogEntry>, LogError> {
    // An entry that is not applied may yet be replaced.
    let is_applied = range.end <= *context.applied.borrow();
    let Some(log) = context.log.load_full().filter(|_| is_applied && !range.is_empty()) else {
        return Ok(Vec::new());
    };
    let entries = log.read(range.clone(), MAX_RESPONSE_BYTES)?;
    let has_first = entries.first().is_some_and(|entry| entry.id.index == range.start);
    Ok(if has_first { entries } else { Vec::new() })
}
