//! What was heard of each member since this node started.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::wire::Head;
use crate::eventual::{Origin, Standing, Vector};

/// A member, as far as it was heard.
#[derive(Debug, Clone)]
pub struct Peer {
    /// That of its present life.
    pub origin: Origin,
    pub standing: Standing,
    pub is_returning: bool,
    pub clock_ms: u64,
    /// Of its list of members.
    pub list: u32,
    pub heard_at: Instant,
    pub heard_ms: u64,
    /// Whether the last question to it was answered.
    pub answers: bool,
    /// A batch is under way to it, and until when the next one waits.
    pub is_streaming: bool,
    pub stream_at: Instant,
    lead: Lead,
}

impl Peer {
    /// By how much its clock is ahead of this node's, less the time that its fastest message of late took.
    pub fn clock_ahead_ms(&self) -> i64 {
        self.lead.most_ms()
    }
}

/// Clocks are compared by the messages of this time, and of as long before it.
const LEAD_PERIOD: Duration = Duration::from_secs(5);

/// By how much a member's clock was ahead at most, since a moment and in the period before. A message that waits, as on a busy
/// node, makes it seem behind.
#[derive(Debug, Clone, Copy)]
struct Lead {
    since: Instant,
    ms: i64,
    before_ms: i64,
}

impl Lead {
    fn most_ms(&self) -> i64 {
        self.ms.max(self.before_ms)
    }

    fn after(known: Option<Lead>, ms: i64, now: Instant) -> Lead {
        match known {
            Some(known) if now < known.since + LEAD_PERIOD => {
                Lead { ms: ms.max(known.ms), ..known }
            }
            known => Lead { since: now, ms, before_ms: known.map_or(ms, |known| known.ms) },
        }
    }
}

/// By name.
#[derive(Debug, Default)]
pub struct Peers(BTreeMap<String, Peer>);

impl Peers {
    pub fn get(&self, name: &str) -> Option<&Peer> {
        self.0.get(name)
    }

    pub fn get_mut(&mut self, name: &str) -> Option<&mut Peer> {
        self.0.get_mut(name)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&String, &mut Peer)> {
        self.0.iter_mut()
    }

    /// Takes note of what a member said at `now_ms` by this node's clock.
    pub fn note(&mut self, head: &Head, now_ms: u64) {
        let now = Instant::now();
        let known = self.0.remove(&head.from);
        let ahead_ms = head.clock_ms.wrapping_sub(now_ms).cast_signed();
        let lead = Lead::after(known.as_ref().map(|known| known.lead), ahead_ms, now);
        let (is_streaming, stream_at) =
            known.map_or((false, now), |known| (known.is_streaming, known.stream_at));
        let peer = Peer {
            origin: head.origin,
            standing: head.standing.clone(),
            is_returning: head.is_returning,
            clock_ms: head.clock_ms,
            list: head.list,
            heard_at: now,
            heard_ms: now_ms,
            answers: true,
            is_streaming,
            stream_at,
            lead,
        };
        self.0.insert(head.from.clone(), peer);
    }

    /// Forgets who is no member any more.
    pub fn retain(&mut self, is_member: impl Fn(&str) -> bool) {
        self.0.retain(|name, _| is_member(name));
    }

    /// Members that answer, and have their data to give.
    pub fn ready(&self) -> impl Iterator<Item = (&String, &Peer)> {
        self.0.iter().filter(|(_, peer)| peer.answers && !peer.is_returning)
    }

    /// Members that have something beyond this vector.
    pub fn ahead_of<'a>(
        &'a self,
        vector: &'a Vector,
    ) -> impl Iterator<Item = (&'a String, &'a Peer)> {
        self.ready().filter(|(_, peer)| !vector.covers_all(&peer.standing.vector))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_message_says_nothing_of_a_clock_and_one_that_was_set_shows_soon() {
        let (begun, mut lead) = (Instant::now(), None);
        let messages =
            [(0, -1), (3, -1_800), (6, -900), (9, -2), (12, -700), (15, -700), (18, -700)];
        let shown = messages.map(|(seconds, ms)| {
            lead.insert(Lead::after(lead, ms, begun + Duration::from_secs(seconds))).most_ms()
        });
        assert_eq!(shown, [-1, -1, -1, -1, -2, -2, -700]);
    }
}
