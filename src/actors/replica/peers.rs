//! The last known state of each member, from the messages received since this node started.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::wire::MessageHeader;
use crate::eventual::{Origin, SyncState, Vector};

/// The last known state of a member.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    /// The member's current origin.
    pub origin: Origin,
    pub sync_state: SyncState,
    pub is_resyncing: bool,
    pub clock_ms: u64,
    /// The checksum of its member list.
    pub list_checksum: u32,
    pub last_seen_at: Instant,
    pub last_seen_ms: u64,
    /// Whether it responded to the last request.
    pub is_responsive: bool,
    /// The address at which it last responded to a call.
    pub reached_address: Option<String>,
    /// Whether the last call to its listed address failed. Unlike with `is_responsive`, its own requests do not change this.
    pub has_call_failed: bool,
    /// Whether a batch to it is in flight.
    pub is_streaming: bool,
    /// The earliest time for the next batch.
    pub next_batch_at: Instant,
    clock_offset: OffsetEstimate,
}

impl Peer {
    /// Returns how far the member's clock is ahead of this node's, minus the latency of its fastest recent message.
    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        self.clock_offset.max_ms()
    }
}

/// The length of one sampling period. Clock offsets are estimated from the current period and the previous one.
const OFFSET_SAMPLE_PERIOD: Duration = Duration::from_secs(5);

/// The maximum observed offset of a member's clock, in the current period and the previous one. The maximum is used
/// because a delayed message, as on a busy node, makes the clock appear to lag.
#[derive(Debug, Clone, Copy)]
struct OffsetEstimate {
    since: Instant,
    ms: i64,
    previous_ms: i64,
}

impl OffsetEstimate {
    fn max_ms(&self) -> i64 {
        self.ms.max(self.previous_ms)
    }

    fn with_sample(previous: Option<OffsetEstimate>, ms: i64, now: Instant) -> OffsetEstimate {
        match previous {
            Some(previous) if now < previous.since + OFFSET_SAMPLE_PERIOD => {
                OffsetEstimate { ms: ms.max(previous.ms), ..previous }
            }
            previous => OffsetEstimate {
                since: now,
                ms,
                previous_ms: previous.map_or(ms, |previous| previous.ms),
            },
        }
    }
}

/// The known members, by name.
#[derive(Debug, Default)]
pub(crate) struct Peers(BTreeMap<String, Peer>);

impl Peers {
    pub(crate) fn get(&self, name: &str) -> Option<&Peer> {
        self.0.get(name)
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut Peer> {
        self.0.get_mut(name)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (&String, &mut Peer)> {
        self.0.iter_mut()
    }

    /// Records the header of a member's message, received at `now_ms` on this node's clock.
    pub(crate) fn note(&mut self, header: &MessageHeader, now_ms: u64) {
        let now = Instant::now();
        let previous = self.0.remove(&header.from);
        let ahead_ms = header.clock_ms.wrapping_sub(now_ms).cast_signed();
        let clock_offset = OffsetEstimate::with_sample(
            previous.as_ref().map(|previous| previous.clock_offset),
            ahead_ms,
            now,
        );
        let has_call_failed = previous.as_ref().is_some_and(|it| it.has_call_failed);
        let (is_streaming, next_batch_at, reached_address) = previous
            .map_or((false, now, None), |it| {
                (it.is_streaming, it.next_batch_at, it.reached_address)
            });
        let peer = Peer {
            origin: header.origin,
            sync_state: header.standing.clone(),
            is_resyncing: header.is_returning,
            clock_ms: header.clock_ms,
            list_checksum: header.list,
            last_seen_at: now,
            last_seen_ms: now_ms,
            is_responsive: true,
            reached_address,
            has_call_failed,
            is_streaming,
            next_batch_at,
            clock_offset,
        };
        self.0.insert(header.from.clone(), peer);
    }

    /// Drops the nodes that are no longer members.
    pub(crate) fn retain(&mut self, is_member: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| is_member(name));
    }

    /// Returns the members that can serve data: reachable, and not in a full resync.
    pub(crate) fn ready(&self) -> impl Iterator<Item = (&String, &Peer)> {
        self.0.iter().filter(|(_, peer)| peer.is_responsive && !peer.is_resyncing)
    }

    /// Returns the ready members that have writes which `vector` does not cover.
    pub(crate) fn ahead_of<'a>(
        &'a self,
        vector: &'a Vector,
    ) -> impl Iterator<Item = (&'a String, &'a Peer)> {
        self.ready().filter(|(_, peer)| !vector.covers_all(&peer.sync_state.vector))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_ignores_late_messages_and_follows_clock_steps() {
        let (started, mut clock_offset) = (Instant::now(), None);
        let messages =
            [(0, -1), (3, -1_800), (6, -900), (9, -2), (12, -700), (15, -700), (18, -700)];
        let estimates = messages.map(|(seconds, ms)| {
            clock_offset
                .insert(OffsetEstimate::with_sample(
                    clock_offset,
                    ms,
                    started + Duration::from_secs(seconds),
                ))
                .max_ms()
        });
        assert_eq!(estimates, [-1, -1, -1, -1, -2, -2, -700]);
    }
}
