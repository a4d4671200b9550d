//! Authorization of peer requests against the local view of the membership.
//!
//! * Forwarded client requests are accepted only from members, under their registered names.
//! * Raft's own messages are also accepted from unknown nodes (Raft dissertation, section 4.1); otherwise a node with
//!   an outdated membership could never catch up. For these the membership acts as a deny list: it rejects removed
//!   incarnations and members that use another name.
//!
//! Certificates and the cluster secret prove only that the cluster's operator issued the caller's credentials, not that
//! the caller is currently a member.

use openraft::async_runtime::WatchReceiver;

use crate::actors::messages::{RequestError, Reservation};
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::context::Context;
use crate::actors::raft::rpc::Request;

/// Returns whether a non-member may send `request`: a membership query (`Request::Standing`), a comparison of histories, or a join for itself. A
/// corrupt node can thus also repeat its replacement request if the first one ended its membership but the response was
/// lost.
fn is_open_to_all(caller: &str, request: &Request) -> bool {
    match request {
        Request::Standing { .. } | Request::CompareHistory(_) => true,
        Request::Join(join) => join.name == caller,
        _ => false,
    }
}

/// The membership status of a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallerStatus {
    Member,
    /// A member has the caller's id but a different name.
    Renamed,
    Removed,
    Unknown,
}

/// Checks that `caller` may send `request`.
pub(crate) fn check(
    context: &Context,
    caller: &PeerInfo,
    request: &Request,
) -> Result<(), RequestError> {
    if is_open_to_all(&caller.name, request) {
        return Ok(());
    }
    // Without a running Raft instance, the request's handler refuses it.
    let Ok(raft) = context.raft() else { return Ok(()) };
    let name_matches = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        // Check the committed membership too: an uncommitted removal may never commit.
        let memberships = [&metrics.membership_config, &metrics.committed_membership_config];
        let node = memberships.into_iter().find_map(|it| it.get_node(&caller.node_id));
        // A reservation has no name yet. A node that has missed its claim must still accept that member as its leader.
        let node = node.filter(|node| {
            Reservation::from_name(&node.name).is_none_or(|it| it.node_id != caller.node_id)
        });
        node.map(|node| node.name == caller.name)
    };
    let was_removed = || context.reader.snapshot().was_removed(caller.node_id).unwrap_or(false);
    let status = match name_matches {
        Some(true) => CallerStatus::Member,
        Some(false) => CallerStatus::Renamed,
        None if was_removed() => CallerStatus::Removed,
        None => CallerStatus::Unknown,
    };
    authorize(status, request.is_client_request()).map_err(|why| {
        let detail = format!("{} ({:016x}) {why}", caller.name, caller.node_id);
        match request.is_client_request() {
            // `NotReady` makes the client retry on another node.
            true => RequestError::NotReady { reason: detail },
            false => RequestError::Refused { detail },
        }
    })
}

/// Returns the reason to refuse a caller with this status, if any.
fn authorize(status: CallerStatus, is_client_request: bool) -> Result<(), &'static str> {
    match status {
        CallerStatus::Member => Ok(()),
        CallerStatus::Renamed => Err("is registered in the membership under another name"),
        CallerStatus::Removed => Err("was removed from the cluster"),
        CallerStatus::Unknown if is_client_request => Err("is not a member"),
        CallerStatus::Unknown => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::raft::AppendEntriesRequest;

    use super::*;
    use crate::actors::messages::Join;
    use crate::actors::raft::rpc::VoteRequest;
    use crate::actors::raft::types::Vote;
    use crate::types::AskedBy;

    #[test]
    fn non_member_may_request_only_its_own_join() {
        let join = |name: &str| {
            Request::Join(Join {
                name: name.to_owned(),
                raft_addr: "a:1".to_owned(),
                http_addr: String::new(),
                voter: true,
                asked_by: AskedBy::Operator,
                timeout: Duration::ZERO,
                trace: None,
            })
        };
        assert!(is_open_to_all("node2", &join("node2")));
        assert!(!is_open_to_all("node2", &join("node3")));
        assert!(is_open_to_all("node2", &Request::Standing { node_id: 2 }));
        assert!(!is_open_to_all("node2", &Request::ReadIndex { timeout_ms: 1 }));
    }

    #[test]
    fn removed_node_is_refused_and_unknown_node_may_request_votes() {
        let vote =
            VoteRequest { vote: Vote::new(3, 2), last_log_id: None, leadership_transfer: false };
        let append = AppendEntriesRequest {
            vote: vote.vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        for request in [
            Request::Vote(vote.clone()),
            Request::PreVote(vote.clone()),
            Request::Succeed { leader: 1, vote },
            Request::Append(append),
        ] {
            assert!(!is_open_to_all("node2", &request) && !request.is_client_request());
        }
        for is_client_request in [true, false] {
            assert_eq!(
                authorize(CallerStatus::Removed, is_client_request),
                Err("was removed from the cluster")
            );
            assert!(authorize(CallerStatus::Renamed, is_client_request).is_err());
            assert_eq!(authorize(CallerStatus::Member, is_client_request), Ok(()));
        }
        assert_eq!(authorize(CallerStatus::Unknown, false), Ok(()));
        assert_eq!(authorize(CallerStatus::Unknown, true), Err("is not a member"));
    }
}
