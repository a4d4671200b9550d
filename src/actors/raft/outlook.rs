//! A member's outlook: whether it could open new connections to the voters, and whether it could start again.
//!
//! Each new connection also carries a request that needs packets of the full size, which a wrong MTU drops.
//!
//! Replication shows neither. It uses no link between two followers, and an open connection outlives an expired
//! certificate, a new firewall rule or a wrong DNS record. A running node has also long since read its settings and keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::context::Context;
use super::link_test::{MIN_TEST_BYTES, Until, send_padding};
use super::members::admin::peer_node;
use super::replication::peers::ask;
use super::report::PROBE_TIMEOUT;
use super::rpc::{Request, Response};
use super::start_review::{self, NetworkReview};
use super::survey;
use crate::actors::messages::Member;
use crate::actors::messages::diagnostics::Depth;
use crate::actors::peer::dial::{Dialed, Dialer};

use crate::actors::peer::handshake::{Purpose, Secret};
use crate::actors::peer::net::Network;

use crate::protections::Protections;
use crate::types::NodeId;

/// The round trips of a new connection with TLS.
const DIAL_ROUND_TRIPS: u32 = 4;

/// The time for which periodic checks reuse an outlook without problems. Each costs a handshake per voter.
const MAX_PERIODIC_AGE: Duration = Duration::from_secs(14);

const UNFINISHED: &str = "the check of its settings and keys has not finished";

/// Repeats the checks of a start with the files as they are now. The argument is whether to include the costly ones.
pub type StartCheck =
    Arc<dyn Fn(bool) -> BoxFuture<'static, Result<NextStart, String>> + Send + Sync>;

/// How a node would meet its peers after a restart.
#[derive(Clone)]
pub struct NextStart {
    pub secret: Secret,
    pub network: Arc<dyn Network>,
    /// Whether `--force-new-cluster` would act.
    pub drops_other_members: bool,
    pub protections: Protections,
    pub network_review: Option<NetworkReview>,
}

impl NextStart {
    pub fn new(secret: Secret, network: Arc<dyn Network>) -> NextStart {
        NextStart {
            secret,
            network,
            drops_other_members: false,
            protections: Protections::default(),
            network_review: None,
        }
    }
}

/// It travels as JSON, so that a later release can add fields.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outlook {
    /// The voters to which the member cannot connect, and why.
    pub link_errors: BTreeMap<NodeId, String>,
    /// The voters for which its vote would come too late, and the time that it would take.
    pub late_votes: BTreeMap<NodeId, Duration>,
    pub start_error: Option<String>,
}

/// Asks all members at once. Those that do not respond are left out.
pub(crate) async fn of_members(context: &Context, depth: Depth) -> BTreeMap<NodeId, Outlook> {
    let (peers, mut members) = (&context.peers, context.members().members);
    members.retain(|member| member.reservation().is_none());
    let slowest = members.iter().map(|it| peers.round_trip(it.node_id, &context.timing)).max();
    let limit = survey::TIMEOUT + (survey::ROUND_TRIPS + 1) * slowest.unwrap_or_default();
    let ask_member = async |member: &Member| {
        if member.node_id == context.own_id() {
            return Some(own(context, depth).await);
        }
        let link = peers.monitoring_link(member.node_id, &peer_node(member, false));
        match timeout(limit, ask(&link, &Request::Outlook(depth), 2 * limit)).await {
            Ok(Ok(Response::Outlook(document))) => serde_json::from_str(&document).ok(),
            // No restart is approved without an answer.
            _ => (depth == Depth::Restart)
                .then(|| Outlook { start_error: Some(UNFINISHED.into()), ..Outlook::default() }),
        }
    };
    let outlooks = join_all(members.iter().map(ask_member)).await;
    members.iter().zip(outlooks).filter_map(|(it, outlook)| Some((it.node_id, outlook?))).collect()
}

/// Returns this node's outlook. Concurrent callers share one.
pub(super) async fn own(context: &Context, depth: Depth) -> Outlook {
    if depth == Depth::Restart {
        return examine(context, depth).await;
    }
    let arrived = Instant::now();
    let mut last = context.restart.outlook.lock().await;
    if let Some((completed, outlook)) = &*last {
        let is_recent = depth == Depth::Periodic && completed.elapsed() < MAX_PERIODIC_AGE;
        if *completed > arrived || is_recent && *outlook == Outlook::default() {
            return outlook.clone();
        }
    }
    let outlook = examine(context, depth).await;
    *last = Some((Instant::now(), outlook.clone()));
    outlook
}

async fn examine(context: &Context, depth: Depth) -> Outlook {
    let mut others = context.members().members;
    others.retain(|member| member.node_id != context.own_id());
    let voters = Vec::from_iter(others.iter().filter(|it| it.voter && it.reservation().is_none()));
    let probes = Probes { context, voters, started: Instant::now() };
    let (outlook, start) = tokio::join!(
        biased;
        probes.dial_voters(context.peers.dialer()),
        probes.rehearse_start(depth, !others.is_empty()),
    );
    let start_error = start.map_or_else(Some, |next_errors| {
        let mut reached =
            probes.voters.iter().filter(|it| !outlook.link_errors.contains_key(&it.node_id));
        reached.find_map(|Member { node_id, name, .. }| {
            let error = next_errors.get(node_id)?;
            Some(format!(
                "with its secret and certificates on disk, it cannot connect to {name}: {error}"
            ))
        })
    });
    Outlook { start_error, ..outlook }
}

/// The probes for one outlook, which share a deadline.
struct Probes<'a> {
    context: &'a Context,
    voters: Vec<&'a Member>,
    started: Instant,
}

impl Probes<'_> {
    /// Returns the errors of the connections that the next start would open, or why it would not get that far.
    async fn rehearse_start(
        &self,
        depth: Depth,
        has_other_members: bool,
    ) -> Result<BTreeMap<NodeId, String>, String> {
        let (peers, is_thorough) = (&self.context.peers, depth == Depth::Restart);
        let Some(check) = &self.context.restart.check else {
            return Ok(BTreeMap::new());
        };
        let next = match timeout(PROBE_TIMEOUT, check(is_thorough)).await {
            Ok(next) => next?,
            Err(_) if is_thorough => return Err(UNFINISHED.into()),
            Err(_) => return Ok(BTreeMap::new()),
        };
        if next.drops_other_members && has_other_members {
            return Err("its settings now have --force-new-cluster, so it would drop all other members; remove that flag".into());
        }
        start_review::check(self.context, &next.protections, next.network_review.as_ref()).await?;
        // The running node reloads changed certificates within seconds, but not its secret.
        if !is_thorough && next.secret.keys().eq(peers.dialer().secret.keys()) {
            return Ok(BTreeMap::new());
        }
        let dialer =
            Dialer { secret: next.secret, network: next.network, ..peers.dialer().clone() };
        Ok(self.dial_voters(&dialer).await.link_errors)
    }

    async fn dial_voters(&self, dialer: &Dialer) -> Outlook {
        let results = join_all(self.voters.iter().map(|voter| self.dial(dialer, voter))).await;
        let (mut outlook, fsync) = (Outlook::default(), *self.context.disks.log_fsyncs.borrow());
        for (voter, result) in self.voters.iter().zip(results) {
            match result {
                Ok(round_trip) if round_trip + fsync < self.context.timing.vote_timeout() => {}
                Ok(round_trip) => {
                    outlook.late_votes.insert(voter.node_id, round_trip + fsync);
                }
                Err(error) => drop(outlook.link_errors.insert(voter.node_id, error)),
            }
        }
        outlook
    }

    /// Opens and tests a connection, and returns the round-trip time.
    async fn dial(&self, dialer: &Dialer, voter: &Member) -> Result<Duration, String> {
        let (peers, timing) = (&self.context.peers, &self.context.timing);
        let address = peers.address(voter.node_id, &peer_node(voter, false));
        let limit =
            PROBE_TIMEOUT + (DIAL_ROUND_TRIPS + 1) * peers.round_trip(voter.node_id, timing);
        let began = Instant::now();
        let dialed =
            timeout_at(self.started + limit, dialer.dial(&address, Purpose::Introduction)).await;
        let dialed = dialed.map_err(|_| format!("no response within {limit:.1?}"))?;
        let Dialed { mut stream, info, .. } = dialed.map_err(|error| error.to_string())?;
        if info.node_id != voter.node_id {
            return Err(format!("{address} leads to another node"));
        }
        // The samples are more exact than the time of the handshake, but may be outdated.
        let handshake = began.elapsed();
        let round_trip =
            peers.lasting_round_trip(voter.node_id).clamp(handshake / DIAL_ROUND_TRIPS, handshake);
        let sent = timeout_at(
            self.started + limit,
            send_padding(&mut stream, MIN_TEST_BYTES, Until::Receipt),
        )
        .await;
        sent.map_err(|_| format!("small packets arrive, but a request of {MIN_TEST_BYTES} bytes got no response within {limit:.1?}"))??;
        Ok(round_trip)
    }
}
