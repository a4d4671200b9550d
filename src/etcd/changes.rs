//! Changes of the members, and of who leads: as `POST /join`, `/remove` and `/transfer` of the HTTP API, by ids and URLs.
//!
//! etcd adds a member that does not run yet. Here a member has a name and an id of its own, which it is asked for, so it runs
//! before it is added.

use std::sync::Arc;
use std::time::Duration;

use tonic::Status;

use super::call::Call;
use super::error::{self, EtcdError, impossible};
use super::members::{known, listed};
use super::proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest, MembersResponse, MoveLeaderRequest, MoveLeaderResponse,
};
use crate::actors::messages::{self, Join, Remove, RequestError, Transfer};
use crate::frontend::admission::Permit;
use crate::frontend::node::{self, lost_change};
use crate::frontend::trace;
use crate::types::{AskedBy, NodeId};

/// The time for a change, of which a part is left for the answer, and its place among the others.
type Turn = (Duration, Permit);

fn begin(call: &Call) -> Result<Turn, Status> {
    let permit = call.frontend().admission.admin().map_err(error::of_refusal)?;
    Ok((call.left() * 9 / 10, permit))
}

/// Adds the node at an address, or makes it a voter. Without a name it is asked for its own.
async fn join(
    name: String,
    raft_addr: String,
    voter: bool,
    (timeout, permit): Turn,
    call: &Call,
) -> Result<(), RequestError> {
    trace::note_about(if name.is_empty() { &raft_addr } else { &name });
    let join = Join {
        name,
        raft_addr,
        http_addr: String::new(),
        voter,
        asked_by: AskedBy::Operator,
        timeout,
        trace: trace::id(),
    };
    let joining = node::ask(&call.frontend().gateway.join, join, timeout, permit, lost_change);
    joining.await.map(drop)
}

/// The address in the one URL that a member has.
fn address_of(urls: &[String]) -> Result<String, Status> {
    let [url] = urls else {
        return match urls.is_empty() {
            true => Err(EtcdError::BadMemberUrls.into()),
            false => Err(impossible("a member has one peer URL here")),
        };
    };
    let address = ["http://", "https://"].iter().find_map(|scheme| url.strip_prefix(scheme));
    let is_address = |address: &&str| {
        let parts = address.rsplit_once(':');
        parts.is_some_and(|(host, port)| {
            !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok_and(|it| it > 0)
        })
    };
    let address = address.filter(is_address).ok_or(EtcdError::BadMemberUrls)?;
    Ok(address.to_owned())
}

async fn find(id: NodeId, call: &Call) -> Result<messages::Member, Status> {
    let members = known(call).await?.members;
    let found = members.into_iter().find(|member| member.node_id == id);
    found.ok_or_else(|| EtcdError::MemberNotFound.into())
}

/// All members, as they are after a change.
async fn now(call: &Call) -> Result<Vec<Member>, Status> {
    drop(call.read(false).await?);
    listed(call).await
}

pub async fn add(request: MemberAddRequest, call: Arc<Call>) -> Result<MemberAddResponse, Status> {
    let address = address_of(&request.peer_urls)?;
    let is_its = |member: &messages::Member| member.raft_addr == address;
    if known(&call).await?.members.iter().any(is_its) {
        return Err(EtcdError::PeerUrlExists.into());
    }
    let joined = join(String::new(), address, !request.is_learner, begin(&call)?, &call).await;
    joined.map_err(|error| match error {
        RequestError::NotReady { reason } => {
            impossible(format_args!("{reason} Start it with --bootstrap=false, then add it"))
        }
        error => error::of_node(error),
    })?;
    let members = now(&call).await?;
    let url = &request.peer_urls[0];
    let member = members.iter().find(|member| member.peer_urls.contains(url)).cloned();
    Ok(MemberAddResponse { header: call.header(0), member, members })
}

pub async fn remove(
    request: MemberRemoveRequest,
    call: Arc<Call>,
) -> Result<MembersResponse, Status> {
    let removed = find(request.id, &call).await?;
    let mut members = listed(&call).await?;
    members.retain(|member| member.id != request.id);
    if members.iter().all(|member| member.is_learner) {
        return Err(EtcdError::TooFewMembers.into());
    }
    let (timeout, permit) = begin(&call)?;
    trace::note_about(&removed.name);
    let remove = Remove { name: removed.name, timeout, trace: trace::id() };
    let removing = node::ask(&call.frontend().gateway.remove, remove, timeout, permit, lost_change);
    removing.await.map(drop).map_err(error::of_node)?;
    // The node that is asked may be the one that is no member any more, and hear of no change.
    Ok(MembersResponse { header: call.header(0), members })
}

pub async fn promote(
    request: MemberPromoteRequest,
    call: Arc<Call>,
) -> Result<MembersResponse, Status> {
    let learner = find(request.id, &call).await?;
    if learner.voter {
        return Err(EtcdError::NoLearner.into());
    }
    let promoted = join(learner.name, learner.raft_addr, true, begin(&call)?, &call).await;
    promoted.map_err(error::of_node)?;
    let members = now(&call).await?;
    // It becomes a voter later, when it has caught up.
    match members.iter().any(|member| member.id == request.id && member.is_learner) {
        true => Err(EtcdError::LearnerBehind.into()),
        false => Ok(MembersResponse { header: call.header(0), members }),
    }
}

/// A node that has moved tells the others by itself. So there is nothing to change; what is true already is fine.
pub async fn update(
    request: MemberUpdateRequest,
    call: Arc<Call>,
) -> Result<MembersResponse, Status> {
    let address = address_of(&request.peer_urls)?;
    let member = find(request.id, &call).await?;
    if member.raft_addr != address {
        return Err(impossible(format_args!(
            "{} says by itself where it is: start it with --raft-advertise-addr={address}",
            member.name
        )));
    }
    Ok(MembersResponse { header: call.header(0), members: listed(&call).await? })
}

pub async fn move_leader(
    request: MoveLeaderRequest,
    call: Arc<Call>,
) -> Result<MoveLeaderResponse, Status> {
    let messages::Members { leader, members } = known(&call).await?;
    if leader.is_none_or(|leader| leader.node_id != call.state().node_id) {
        return Err(EtcdError::NotLeader.into());
    }
    let is_target = |member: &messages::Member| member.node_id == request.target_id && member.voter;
    let target = members.into_iter().find(is_target).ok_or(EtcdError::BadTransferee)?;
    let (timeout, permit) = begin(&call)?;
    trace::note_about(&target.name);
    let transfer = Transfer { name: target.name, timeout, trace: trace::id() };
    let to = &call.frontend().gateway.transfer;
    let moving = node::ask(to, transfer, timeout, permit, lost_change);
    moving.await.map(drop).map_err(error::of_node)?;
    Ok(MoveLeaderResponse {})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_one_url_with_a_host_and_a_port() {
        let address = |urls: &[&str]| {
            let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
            address_of(&urls).map_err(|status| status.code())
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
