//! The leader's side of the check that a follower has the same [history](crate::actors::raft::history).

use super::network::PeerClient;
use super::peers::{Lane, PeerError, Timeout};
use crate::actors::messages::RequestError;
use crate::actors::raft::history::{Evidence, PeerName, Relation, unreadable};
use crate::actors::raft::rpc::{LeaderRequest, Request, Response};
use crate::actors::raft::types::log_id;
use crate::types::since;

impl PeerClient {
    /// Sends a request with the end of this leader's history, and the whole history if the follower needs it.
    pub(super) async fn ask_as_leader(
        &self,
        lane: Lane,
        request: LeaderRequest,
        timeout: Timeout,
    ) -> Result<Response, PeerError> {
        let request = self.with_history(request)?;
        let send = || self.peers.ask_with(self.target, &self.node, lane, &request, timeout);
        let mut response = send().await?;
        if matches!(response, Response::HistoryNeeded) {
            Box::pin(self.compare_history(lane, timeout)).await?;
            // Later appends of the pipeline have overtaken this one, and their conflicts must not follow its success.
            if matches!(request, Request::FromLeader(_, LeaderRequest::Append(_))) {
                let reason = "the member had to compare its history first".into();
                return Err(PeerError::Failed(RequestError::NotReady { reason }));
            }
            response = Box::pin(send()).await?;
        }
        if matches!(response, Response::Forked) {
            self.histories.findings.note_fork(self.peer_name(), Evidence::Terms);
            return Err(forked());
        }
        if !matches!(response, Response::HistoryNeeded) {
            self.histories.findings.note_follower(self.target);
        }
        Ok(response)
    }

    fn with_history(&self, request: LeaderRequest) -> Result<Request, PeerError> {
        if self.peers.dialer().versions.level() < since::LEADERSHIP_IDS {
            return Ok(request.into());
        }
        let history = self.histories.of_leader(request.vote().leader_id.term);
        let mut history = history.map_err(|error| PeerError::Failed(unreadable(error)))?;
        history.committed = request.committed().as_ref().map(log_id);
        Ok(Request::FromLeader(history, request))
    }

    async fn compare_history(&self, lane: Lane, timeout: Timeout) -> Result<(), PeerError> {
        let own = self.histories.own().map_err(|error| PeerError::Failed(unreadable(error)))?;
        let request = Request::CompareHistory(own.clone());
        let Response::History(theirs) =
            self.peers.ask_with(self.target, &self.node, lane, &request, timeout).await?
        else {
            return Err(PeerError::Mismatch);
        };
        match self.histories.record(self.peer_name(), &own, &theirs) {
            Relation::Forked => Err(forked()),
            Relation::Compatible | Relation::Unknown => Ok(()),
        }
    }

    fn peer_name(&self) -> PeerName {
        let address = self.peers.address(self.target, &self.node);
        PeerName { node_id: self.target, name: self.node.name.clone(), address }
    }
}

fn forked() -> PeerError {
    PeerError::Failed(RequestError::Refused { detail: "the member has another history".into() })
}
