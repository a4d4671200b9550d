//! Membership changes and leadership transfer: `POST /join`, `/remove` and `/transfer` of the HTTP API, addressed by
//! member id and URL.
//!
//! A member may be added before its node starts. It is then a learner without a name, whatever role was requested.

use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use super::members::{list_members, local_membership};
use crate::etcd::error::{self, EtcdError, failed_precondition};
use crate::etcd::proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MembersResponse, MoveLeaderRequest, MoveLeaderResponse,
};
use crate::etcd::rpc::call::Call;
use crate::frontend::access_control::{self, RequiredPermission};
use crate::frontend::admission::Permit;
use crate::frontend::node::{self, outcome_unknown};
use crate::frontend::trace;
use crate::types::{AskedBy, MemberAttribute, NodeId, Operation, UpdatedPeerUrl};
use conure_node::actors::messages::{self, Join, Remove, RequestError, Transfer};

/// The maximum length of a DNS name.
const MAX_HOST_BYTES: usize = 253;

/// The timeout of a change and its admission permit. The timeout is shorter than the call's, to leave time for the
/// response.
type AdmittedChange = (Duration, Permit);

fn admit_change(call: &Call) -> Result<AdmittedChange, Status> {
    access_control::reauthorize(call.frontend(), RequiredPermission::Operate)
        .map_err(error::from_node_error)?;
    let permit = call.frontend().admission.admin().map_err(error::from_refusal)?;
    Ok((call.time_left() * 9 / 10, permit))
}

/// Adds the node at `raft_addr`, or promotes it to a voter. If `name` is empty, it is queried from the node.
async fn join(
    name: String,
    raft_addr: String,
    voter: bool,
    (timeout, permit): AdmittedChange,
    call: &Call,
) -> Result<(), RequestError> {
    trace::record_subject(if name.is_empty() { &raft_addr } else { &name });
    let join = Join {
        name,
        raft_addr,
        http_addr: String::new(),
        voter,
        asked_by: AskedBy::Operator,
        timeout,
        trace: trace::id(),
    };
    let joining = node::call(&call.frontend().gateway.join, join, timeout, permit, outcome_unknown);
    joining.await.map(drop)
}

/// Extracts the address from a member's peer URLs, of which there must be exactly one.
fn parse_peer_address(urls: &[String]) -> Result<String, Status> {
    let [url] = urls else {
        return match urls.is_empty() {
            true => Err(EtcdError::BadMemberUrls.into()),
            false => Err(failed_precondition(
                "unlike etcd, ConureDB allows only one peer URL per member",
            )),
        };
    };
    let address = ["http://", "https://"].iter().find_map(|scheme| url.strip_prefix(scheme));
    let is_address = |address: &&str| {
        let parts = address.rsplit_once(':');
        parts.is_some_and(|(host, port)| {
            (1..=MAX_HOST_BYTES).contains(&host.len())
                && !host.contains('/')
                && port.parse::<u16>().is_ok_and(|number| number > 0)
        })
    };
    let address = address.filter(is_address).ok_or(EtcdError::BadMemberUrls)?;
    Ok(address.to_owned())
}

/// Returns the members, including one that was added or started a moment ago. Without a leader the list may be outdated,
/// but then no change succeeds.
async fn current_members(call: &Call) -> Result<Vec<messages::Member>, Status> {
    drop(call.read(false).await);
    Ok(local_membership(call).await?.members)
}

async fn find_member(id: NodeId, call: &Call) -> Result<messages::Member, Status> {
    let members = current_members(call).await?;
    let found = members.into_iter().find(|member| member.node_id == id);
    found.ok_or_else(|| EtcdError::MemberNotFound.into())
}

/// Fails if a member other than `owner` has this address, or is about to move there.
async fn refuse_used_address(
    address: &str,
    owner: Option<NodeId>,
    call: &Call,
) -> Result<(), Status> {
    let current = current_members(call).await?.into_iter().map(|it| (it.node_id, it.raft_addr));
    let listed = list_members(call)
        .await?
        .into_iter()
        .filter_map(|it| Some((it.id, parse_peer_address(&it.peer_urls).ok()?)));
    if current.chain(listed).any(|(id, other)| Some(id) != owner && other == address) {
        return Err(EtcdError::PeerUrlExists.into());
    }
    Ok(())
}

/// Lists the members after a change that has succeeded. A failure is reported as an unknown outcome, never as a
/// refusal.
async fn members_after_change(call: &Call) -> Result<Vec<Member>, Status> {
    call.catch_up_after_change().await;
    list_members(call).await.map_err(|_| EtcdError::LeaderFailed.into())
}

pub(crate) async fn add(
    request: MemberAddRequest,
    call: Arc<Call>,
) -> Result<MemberAddResponse, Status> {
    let address = parse_peer_address(&request.peer_urls)?;
    refuse_used_address(&address, None, &call).await?;
    join(String::new(), address.clone(), !request.is_learner, admit_change(&call)?, &call)
        .await
        .map_err(error::from_node_error)?;
    let members = members_after_change(&call).await?;
    let is_new = |it: &&Member| parse_peer_address(&it.peer_urls).is_ok_and(|it| it == address);
    let member = members.iter().find(is_new).cloned();
    // The response must contain the new member, because clients dereference that field. The member is missing from the
    // list if this node lost contact with the leader before it received the change.
    let mut member = member.ok_or(EtcdError::LeaderFailed)?;
    // Tools read this field to learn whether they must promote the member, which a new voter does not need.
    member.is_learner &= request.is_learner || !call.etcd.options.policy.is_etcd_mode;
    Ok(MemberAddResponse { header: call.header(0), member: Some(member), members })
}

pub(crate) async fn remove(
    request: MemberRemoveRequest,
    call: Arc<Call>,
) -> Result<MembersResponse, Status> {
    let removed = find_member(request.id, &call).await?;
    let mut members = list_members(&call).await?;
    members.retain(|member| member.id != request.id);
    if members.iter().all(|member| member.is_learner) {
        return Err(EtcdError::TooFewMembers.into());
    }
    let (timeout, permit) = admit_change(&call)?;
    trace::record_subject(&removed.name);
    let remove = Remove { name: removed.name, timeout, trace: trace::id() };
    let removing =
        node::call(&call.frontend().gateway.remove, remove, timeout, permit, outcome_unknown);
    removing.await.map(drop).map_err(error::from_node_error)?;
    // A member that has removed itself receives no further changes.
    if request.id != call.state().node_id {
        call.catch_up_after_change().await;
    }
    Ok(MembersResponse { header: call.header(0), members })
}

pub(crate) async fn promote(
    request: MemberPromoteRequest,
    call: Arc<Call>,
) -> Result<MembersResponse, Status> {
    let learner = find_member(request.id, &call).await?;
    if learner.voter {
        return Err(EtcdError::NotLearner.into());
    }
    if learner.reservation().is_some() {
        return Err(EtcdError::LearnerNotReady.into());
    }
    let promoted = join(learner.name, learner.raft_addr, true, admit_change(&call)?, &call).await;
    promoted.map_err(|error| match error {
        RequestError::NotReady { .. } if call.state().has_leader => {
            EtcdError::LearnerNotReady.into()
        }
        error => error::from_node_error(error),
    })?;
    let members = members_after_change(&call).await?;
    if members.iter().any(|member| member.id == request.id && member.is_learner) {
        // The promotion is recorded in the membership and will happen later. etcd's error for a lagging learner would
        // be wrong here, because it tells the client that the promotion was refused.
        return Err(Status::unavailable(
            "etcdserver: the promotion is pending: the learner becomes a voter when it has caught up and \
             membership.odd_voters allows it; check with `etcdctl member list`",
        ));
    }
    Ok(MembersResponse { header: call.header(0), members })
}

/// Sets the URL to which a member is about to move (`actors::membership::attributes`).
pub(crate) async fn update(
    request: MemberUpdateRequest,
    call: Arc<Call>,
) -> Result<MembersResponse, Status> {
    let address = parse_peer_address(&request.peer_urls)?;
    // Without a quorum, even a URL that seems unchanged may be outdated.
    drop(call.read(false).await?);
    let member = find_member(request.id, &call).await?;
    let is_updated = |all: &[Member]| {
        all.iter().any(|it| it.id == request.id && it.peer_urls == request.peer_urls)
    };
    let members = list_members(&call).await?;
    if is_updated(&members) {
        return Ok(MembersResponse { header: call.header(0), members });
    }
    if !call.etcd.options.policy.is_etcd_mode {
        return Err(failed_precondition(
            "outside etcd mode, a member announces its own peer URL; restart that node \
             with the new --raft-advertise-addr or --initial-advertise-peer-urls. Remove a member that has not started, and add it again",
        ));
    }
    refuse_used_address(&address, Some(request.id), &call).await?;
    let is_https = request.peer_urls[0].starts_with("https:");
    if is_https != call.etcd.options.peers_have_tls {
        log::warn!(
            "the peer URL of {} changes its scheme; while the schemes differ, members with https need --peer-tls-mixed",
            member.name
        );
    }
    trace::record_subject(&member.name);
    let attribute = MemberAttribute::PeerUrl(Some(UpdatedPeerUrl {
        is_https,
        address,
        replaces: member.raft_addr,
    }));
    call.write(Operation::SetMemberAttribute { node_id: request.id, attribute: attribute.into() })
        .await?;
    let members = members_after_change(&call).await?;
    if !is_updated(&members) {
        return Err(Status::unavailable(
            "etcdserver: the member changed during the update; check `etcdctl member list`",
        ));
    }
    Ok(MembersResponse { header: call.header(0), members })
}

pub(crate) async fn move_leader(
    request: MoveLeaderRequest,
    call: Arc<Call>,
) -> Result<MoveLeaderResponse, Status> {
    let messages::Members { leader, members } = local_membership(&call).await?;
    if leader.is_none_or(|leader| leader.node_id != call.state().node_id) {
        return Err(EtcdError::NotLeader.into());
    }
    let is_target = |member: &messages::Member| member.node_id == request.target_id && member.voter;
    let target = members.into_iter().find(is_target).ok_or(EtcdError::BadTransferee)?;
    let (timeout, permit) = admit_change(&call)?;
    trace::record_subject(&target.name);
    let transfer = Transfer { name: target.name, timeout, trace: trace::id() };
    let recipient = &call.frontend().gateway.transfer;
    let moving = node::call(recipient, transfer, timeout, permit, outcome_unknown);
    moving.await.map(drop).map_err(error::from_node_error)?;
    Ok(MoveLeaderResponse {})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_needs_exactly_one_url_with_host_and_port() {
        let address = |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
            parse_peer_address(&urls).map_err(|status| status.code())
        };
        assert_eq!(address(&["http://node1:7001"]).as_deref(), Ok("node1:7001"));
        assert_eq!(address(&["https://[::1]:7001"]).as_deref(), Ok("[::1]:7001"));
        for bad in ["", "node1:7001", "http://node1", "http://:1", "http://a:0", "http://a:1/"] {
            assert_eq!(address(&[bad]), Err(tonic::Code::InvalidArgument), "{bad}");
        }
        assert_eq!(address(&[]), Err(tonic::Code::InvalidArgument));
        let two = address(&["http://a:1", "http://b:1"]);
        assert_eq!(two, Err(tonic::Code::FailedPrecondition));
    }
}
