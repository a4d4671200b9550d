//! The quorum check: asks the members now whether they can store an entry.
//!
//! Heartbeats cannot tell. They are seconds old when a member has just died, and an idle member acknowledges them although
//! its disk has stalled. Each member therefore tests its disk ([`super::report`]). The members are asked concurrently, so
//! hung ones cost one timeout together. Membership changes and the health of the cluster both use the result.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use super::context::Context;
use super::members::admin::{Admin, peer_node};
use super::replication::peers::{PeerError, ask};
use super::report::{Lateness, Leadership, PROBE_TIMEOUT, Report};
use super::rpc::{Request, Response};
use super::voters::Voters;
use crate::actors::messages::Member;
use crate::actors::peer::dial::DialError;
use crate::actors::peer::handshake::{PeerInfo, Purpose};
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::NodeId;

/// The timeout of a survey, in addition to the round trips of a new TLS connection and one request.
pub(crate) const TIMEOUT: Duration = PROBE_TIMEOUT.saturating_add(Duration::from_millis(500));
pub(super) const ROUND_TRIPS: u32 = 5;

/// The lag, in entries, up to which a member has caught up. Replicating that many takes only a moment.
pub(crate) const MAX_LAG: u64 = 64;

/// The result of asking one member.
pub enum Answer {
    Report(Box<Report>),
    /// Its port refuses connections.
    Down,
    /// It runs at its address, but without its data.
    Empty,
    /// It hangs, is cut off from this node, or rejects it, for this reason.
    Unreachable(String),
}

/// The members that this node knows, and their answers.
pub struct Survey {
    pub own_id: NodeId,
    pub members: Vec<Member>,
    /// The voters according to this node's Raft, if that runs.
    pub quorum: Voters<'static>,
    pub answers: BTreeMap<NodeId, Answer>,
    /// The amount by which each member's wall clock is ahead of this node's.
    pub clocks_ahead_ms: BTreeMap<NodeId, i64>,
}

impl Survey {
    /// Asks all members, until all have answered or timed out, or the answers suffice.
    pub async fn take(context: &Arc<Context>, suffices: impl Fn(&Survey) -> bool) -> Survey {
        let members = Admin::new(context.clone()).known_members();
        let started = members.iter().filter(|member| member.reservation().is_none());
        let mut pending: FuturesUnordered<_> =
            started.cloned().map(|member| ask_member(context, member)).collect();
        let mut survey = Survey {
            own_id: context.own_id(),
            quorum: context.voters().unwrap_or_else(|| Voters::among(&members)),
            members,
            answers: BTreeMap::new(),
            clocks_ahead_ms: BTreeMap::new(),
        };
        while !suffices(&survey)
            && let Some((node_id, answer)) = pending.next().await
        {
            if let Answer::Report(report) = &answer
                && let Some(writer) = report.backup_writer
            {
                context.backup.note_writer(writer);
            }
            if let Answer::Report(report) = &answer
                && let Some(unix_ms) = report.unix_ms
            {
                survey
                    .clocks_ahead_ms
                    .insert(node_id, unix_ms.wrapping_sub(context.clock.unix_ms()) as i64);
            }
            survey.answers.insert(node_id, answer);
        }
        survey
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.members.iter().filter(|member| member.voter).map(|member| member.node_id).collect()
    }

    pub fn report(&self, node_id: NodeId) -> Option<&Report> {
        match self.answers.get(&node_id)? {
            Answer::Report(report) => Some(report),
            _ => None,
        }
    }

    pub fn reports(&self) -> impl Iterator<Item = (&Member, &Report)> {
        self.members.iter().filter_map(|member| Some((member, self.report(member.node_id)?)))
    }

    pub fn has_responded(&self, node_id: NodeId) -> bool {
        self.report(node_id).is_some()
    }

    /// Returns the leader, if it has reported and no member follows one of a later term.
    pub fn leader(&self) -> Option<(&Member, &Report, &Leadership)> {
        let led = self.reports().filter(|(_, it)| it.leader.is_some() || it.leadership.is_some());
        let (member, report) = led.max_by_key(|(_, it)| (it.term, it.leadership.is_some()))?;
        Some((member, report, report.leadership.as_ref()?))
    }

    /// Returns whether a member's store has stalled, but its log still helps to commit. That ends when its queues are full.
    pub(crate) fn logs_despite_stall(&self, node_id: NodeId) -> bool {
        let lag = self.leader().and_then(|(_, _, leadership)| *leadership.lags.get(&node_id)?);
        self.report(node_id).is_some_and(|it| it.is_stalled)
            && lag.is_some_and(|lag| lag <= MAX_LAG)
    }

    /// Returns how late a member is according to the leader, unless it knows of a fault of its own.
    pub(crate) fn lateness(&self, node_id: NodeId) -> Option<Lateness> {
        let has_fault = |it: &Report| it.store_error.is_some() || it.is_full || !it.participates;
        let lateness = *self.leader()?.2.late.get(&node_id)?;
        (!self.report(node_id).is_some_and(has_fault)).then_some(lateness)
    }

    /// Returns whether a member is about to exit. It still votes and stores entries, but nothing may count on it.
    pub(crate) fn is_stopping(&self, node_id: NodeId) -> bool {
        self.report(node_id).is_some_and(|report| report.is_stopping)
    }

    /// Returns whether a member can store a put.
    pub(crate) fn has_space(&self, node_id: NodeId) -> bool {
        self.can_store(node_id) && self.report(node_id).is_none_or(|report| !report.is_full)
    }

    /// Returns whether a member can store the next entry: its disk works, and it keeps up with the leader.
    pub(crate) fn can_store(&self, node_id: NodeId) -> bool {
        let leader = self.leader();
        let lag = leader.and_then(|(_, _, leadership)| leadership.lags.get(&node_id).copied());
        let Some(report) = self.report(node_id) else {
            return false;
        };
        // Under load a member is always some entries behind, and readiness measures its lag in time.
        let keeps_up =
            report.not_ready.is_empty() || lag.flatten().is_some_and(|lag| lag <= MAX_LAG);
        report.participates
            && report.store_error.is_none()
            && keeps_up
            && (leader.is_none() || lag.is_some())
    }
}

/// Returns whether the node at the address of `member` is a new incarnation of it. With another name, it may merely have
/// taken the address of a member that has moved.
pub(crate) fn has_lost_its_data(member: &Member, found: &PeerInfo) -> bool {
    found.node_id != member.node_id
        && found.name == member.name
        && !planted(PlantedBug::EmptyMemberUnreachable)
}

async fn ask_member(context: &Arc<Context>, member: Member) -> (NodeId, Answer) {
    let node_id = member.node_id;
    if node_id == context.own_id() {
        return (node_id, Answer::Report(Box::new(context.report().await)));
    }
    let limit = TIMEOUT + ROUND_TRIPS * context.peers.round_trip(node_id, &context.timing);
    let answer = timeout(limit, ask_peer(context, &member, limit)).await;
    let answer = answer.unwrap_or_else(|_| {
        // TCP would keep retransmitting the request with growing backoff, and block later ones.
        context.peers.close_monitoring_link(node_id);
        Answer::Unreachable(format!("no response within {limit:.1?}"))
    });
    (node_id, answer)
}

async fn ask_peer(context: &Context, member: &Member, limit: Duration) -> Answer {
    let link = context.peers.monitoring_link(member.node_id, &peer_node(member, false));
    let request = async || match ask(&link, &Request::Report, 2 * limit).await? {
        Response::Report(document) => {
            serde_json::from_str(&document).map_err(|_| PeerError::Mismatch)
        }
        _ => Err(PeerError::Mismatch),
    };
    if let Ok(report) = request().await {
        return Answer::Report(report);
    }
    // A new connection shows why the member cannot be reached.
    match context.peers.dialer().dial(link.address(), Purpose::Introduction).await {
        Ok(dialed) if has_lost_its_data(member, &dialed.info) => Answer::Empty,
        Ok(dialed) if dialed.info.node_id != member.node_id => {
            Answer::Unreachable("the node at its address has another data directory".into())
        }
        Ok(_) => request()
            .await
            .map_or_else(|error| Answer::Unreachable(error.to_string()), Answer::Report),
        Err(DialError::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            // A firewall may refuse only new connections.
            if context.peers.is_connected(member.node_id) {
                Answer::Unreachable("its port refuses new connections, but others are open".into())
            } else {
                Answer::Down
            }
        }
        Err(error) => Answer::Unreachable(error.to_string()),
    }
}
