//! Requests about the continuous backup.

use std::sync::Arc;

use actix::Message;
use chrono::{DateTime, SecondsFormat};
use serde::Serialize;
use tokio::sync::{oneshot, watch};

use super::{RequestError, View};
use crate::text;
use crate::types::Revision;

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Target {
    #[display("the newest state")]
    Newest,
    #[display("revision {_0}")]
    Revision(Revision),
    /// A wall-clock time, in milliseconds since the Unix epoch.
    #[display("{}", format_time(*_0))]
    Time(u64),
}

impl Target {
    /// Parses a time with [`parse_past_time`].
    pub fn parse_time(input: &str, now_ms: u64) -> Result<Target, String> {
        parse_past_time(input, now_ms).map(Target::Time)
    }
}

/// Parses a past time: RFC 3339 with a zone, or a duration followed by `ago`.
pub fn parse_past_time(input: &str, now_ms: u64) -> Result<u64, String> {
    let input = text::unquoted(input);
    let ms = match input.strip_suffix("ago") {
        Some(age) => text::duration(age.trim())
            .ok()
            .map(|age| u128::from(now_ms).saturating_sub(age.as_millis()) as u64),
        None => DateTime::parse_from_rfc3339(input)
            .ok()
            .map(|time| time.timestamp_millis().max(0) as u64),
    };
    match ms {
        None => Err("expected a time with a zone, such as 2026-12-24T09:30:00Z, or an age, such as '5m ago'".into()),
        Some(ms) if ms > now_ms => Err(format!("{} is in the future; it is now {}", format_time(ms), format_time(now_ms))),
        Some(ms) => Ok(ms),
    }
}

pub fn format_time(unix_ms: u64) -> String {
    let time = DateTime::from_timestamp_millis(unix_ms as i64).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Millis, true)
}

#[derive(Message)]
#[rtype(result = "Result<Inventory, RequestError>")]
pub struct GetInventory;

/// The contents of a location.
#[derive(Debug, Default, Serialize)]
pub struct Inventory {
    pub location: String,
    /// Oldest first. Nothing between two ranges can be restored.
    pub ranges: Vec<RestorableRange>,
    /// Whether two clusters write to the location.
    pub shared: bool,
    /// The times at which the store went back to an older state, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<TimelineFork>,
    pub key_ids: Vec<String>,
    pub snapshots: u64,
    pub objects: u64,
    pub bytes: u64,
    /// The missing objects.
    pub problems: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct RestorableRange {
    pub cluster_id: String,
    pub timeline: String,
    pub first_revision: Revision,
    pub last_revision: Revision,
    pub first_time_ms: u64,
    pub last_time_ms: u64,
}

#[derive(Debug, Serialize)]
pub struct TimelineFork {
    pub timeline: String,
    /// The timeline with the writes that the store has lost.
    pub abandoned_timeline: String,
    pub found_at_ms: u64,
}

/// Requests an earlier state of this cluster from its location.
#[derive(Message)]
#[rtype(result = "Result<PastState, RequestError>")]
pub struct RestorePast {
    pub target: Target,
    /// The cluster's revision when the request arrived.
    pub current: Revision,
}

/// A restore in progress. Dropping it cancels the restore.
pub struct PastState {
    /// The downloaded and the total bytes.
    pub progress: watch::Receiver<(u64, u64)>,
    pub view: oneshot::Receiver<Result<Arc<dyn View>, RequestError>>,
}
