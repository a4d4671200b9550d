//! Requests about another member: its health report, and the relayed requests of clients.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::Core;
use super::outgoing::{CallError, Destination};
use super::wire::{MessageHeader, SyncReplyBody, SyncRequestBody};
use crate::actors::messages::RequestError;
use crate::actors::messages::diagnostics::Depth;
use crate::actors::messages::relay::{NodeRequest, RelayError, RelayRequest};
use crate::actors::messages::replica::{NodeState, ReplicaReport, SurveyedReplica};

const NOT_ANSWERED: &str = "it does not take this node for a member";

impl Core {
    /// Asks all other members for their reports.
    pub(crate) async fn survey(&self, depth: Depth) -> BTreeMap<String, SurveyedReplica> {
        let (Ok((_, replica)), true) = (self.state(), self.lifecycle.has_started()) else {
            return BTreeMap::new();
        };
        let queries = self.other_destinations(&replica).into_iter().map(async |member| {
            let answer = self.ask_for_report(&member, depth).await;
            let is_unlinked = matches!(&answer, Err(CallError::Refused { name, .. }) if member.name.as_ref() == Some(name));
            let report = answer.map(|(_, report)| report).map_err(String::from);
            (member.name.unwrap_or_default(), SurveyedReplica { address: member.address, report, is_unlinked })
        });
        join_all(queries).await.into_iter().collect()
    }

    /// Returns a member's state and its report.
    pub(crate) async fn ask_for_report(
        &self,
        member: &Destination,
        depth: Depth,
    ) -> Result<(MessageHeader, ReplicaReport), CallError> {
        let reply = self.send_request(member, SyncRequestBody::Report(depth)).await?;
        let SyncReplyBody::Document(document) = reply.told else {
            return Err(CallError::Failed(NOT_ANSWERED.into()));
        };
        let document = document.map_err(|error| error.to_string())?;
        let report = serde_json::from_str(&document).map_err(|error| error.to_string())?;
        Ok((reply.head, report))
    }

    /// Handles [`SyncRequestBody::Report`]. The caller must take the state for its reply without yielding, because a
    /// handover relies on the two being simultaneous.
    pub(crate) async fn report(&self, depth: Depth) -> String {
        let diagnostics = self.env.diagnostics.clone();
        let mut report = diagnostics.replica_report(self.env.local.clone(), depth).await;
        let has_left = self.state().is_ok_and(|(_, replica)| replica.is_apart);
        report.is_leaving = has_left
            || self.departure.is_leaving.get()
            || self.env.local.write_gate.try_read().is_err();
        report.may_lack_keys = self.env.local.state() != NodeState::Member;
        serde_json::json!(report).to_string()
    }

    /// Sends a client's request to the member that it is about.
    pub(crate) async fn relay(
        &self,
        RelayRequest { node, request }: RelayRequest,
    ) -> Result<String, RelayError> {
        let reply =
            self.send_request(&self.find_member(&node)?, SyncRequestBody::Relayed(request)).await;
        let (reason, was_sent) = match reply.map(|reply| reply.told) {
            // To a client, this error would mean that it should leave this node.
            Ok(SyncReplyBody::Document(Err(RequestError::NotReady { reason }))) => (reason, false),
            Ok(SyncReplyBody::Document(document)) => return Ok(document?),
            Ok(_) => (NOT_ANSWERED.to_owned(), false),
            Err(error) => (error.to_string(), matches!(error, CallError::Failed(_))),
        };
        Err(RelayError::Unreachable { reason, was_sent })
    }

    /// Handles [`SyncRequestBody::Relayed`].
    pub(crate) async fn serve_relayed(&self, request: NodeRequest) -> Result<String, RequestError> {
        request.answer_with(&self.env.relay_handler).await
    }
}
