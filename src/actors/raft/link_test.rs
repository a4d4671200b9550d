//! The test of whether a link carries large requests, and how fast.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::context::Context;
use super::members::admin::peer_node;
use super::replication::peers::ask;
use super::rpc::{Request, Response};
use super::survey;
use crate::actors::messages::Member;
use crate::actors::peer::frame::{self, Frame, Kind};
use crate::actors::peer::handshake::Purpose;
use crate::actors::peer::net::Stream;
use crate::codec;
use crate::types::NodeId;

/// The least size of a test. It exceeds a jumbo frame, and fits into TCP's first window.
pub(super) const MIN_TEST_BYTES: usize = 9_216;

/// The most that a test sends, which is about the largest value.
const MAX_TEST_BYTES: usize = 64 << 20;

/// The round trips that a test may take besides the time for its bytes.
const ROUND_TRIPS: u32 = 2;

/// What a test waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// The first large packets have arrived.
    Receipt,
    Response,
}

/// Sends a request of `len_bytes` over a new connection.
pub(super) async fn send_padding(
    stream: &mut Box<dyn Stream>,
    len_bytes: usize,
    until: Until,
) -> Result<(), String> {
    let request = Request::Padding(vec![0; len_bytes.min(MAX_TEST_BYTES)].into());
    let payload = codec::encode(&request).map_err(|error| error.to_string())?.into();
    drop(request);
    let sent = frame::write(stream, &Frame { kind: Kind::Request, number: 1, payload }).await;
    sent.map_err(|error| error.to_string())?;
    loop {
        let read = frame::read(stream, frame::MAX_HANDSHAKE_BYTES).await;
        if read.map_err(|error| error.to_string())?.number != frame::RECEIPT_NUMBER
            || until == Until::Receipt
        {
            return Ok(());
        }
    }
}

/// Returns the other voters to which `member` can send `len_bytes` within `limit`, apart from this node.
pub(super) async fn request(
    context: &Context,
    member: &Member,
    len_bytes: u64,
    limit: Duration,
) -> Vec<NodeId> {
    if context.peers.version(member.node_id).is_none() {
        return Vec::new();
    }
    let link = context.peers.monitoring_link(member.node_id, &peer_node(member, false));
    let request = Request::TestLinks { len_bytes, limit_ms: limit.as_millis() as u64 };
    let round_trips = 2 * survey::ROUND_TRIPS * context.peers.longest_round_trip(&context.timing);
    match ask(&link, &request, limit + survey::TIMEOUT + round_trips).await {
        Ok(Response::Reached(voters)) => voters,
        _ => Vec::new(),
    }
}

/// Handles [`Request::TestLinks`].
pub(super) async fn serve(
    context: &Context,
    caller: NodeId,
    len_bytes: u64,
    limit: Duration,
) -> Response {
    let test = async |voter: Member| {
        let address = context.peers.address(voter.node_id, &peer_node(&voter, false));
        let dialing = context.peers.dialer().dial(&address, Purpose::Introduction);
        let round_trip = context.peers.round_trip(voter.node_id, &context.timing);
        let dial_limit = survey::TIMEOUT / 2 + survey::ROUND_TRIPS * round_trip;
        let dialed = timeout(dial_limit, dialing).await.ok()?.ok();
        let mut dialed = dialed.filter(|it| it.info.node_id == voter.node_id)?;
        let sending = send_padding(&mut dialed.stream, len_bytes as usize, Until::Response);
        timeout(limit + ROUND_TRIPS * round_trip, sending).await.ok()?.ok()?;
        Some(voter.node_id)
    };
    let members = context.members().members.into_iter();
    let voters = members.filter(|it| it.voter && ![caller, context.own_id()].contains(&it.node_id));
    Response::Reached(join_all(voters.map(test)).await.into_iter().flatten().collect())
}
