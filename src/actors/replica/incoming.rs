//! Incoming requests, and the state that every request and response reports about its sender.

use std::net::IpAddr;
use std::rc::Rc;

use bytes::Bytes;

use super::outgoing::SendOptions;
use super::wire::{
    self, Envelope, MessageHeader, Response, SyncReply, SyncReplyBody, SyncRequest,
    SyncRequestBody, WireError,
};
use super::{Core, not_ready};
use crate::actors::messages::RequestError;
use crate::actors::messages::replica::Exchange;
use crate::codec;
use crate::eventual::step::Coverage;
use crate::eventual::{Agreement, Members, Vector, agree};
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::replica::{Limits, Replica};
use crate::types::Key;

/// The maximum number of versions that one response scans: about 100 ms of work.
const MAX_SCANNED_VERSIONS: usize = 1_000_000;

fn storage_error(error: StorageError) -> String {
    error.to_string()
}

fn checksum(members: &Members) -> u32 {
    codec::checksum(members).unwrap_or_default()
}

impl Core {
    /// Returns the limits on the data in one message.
    pub(crate) fn chunk_limits(&self) -> Limits {
        Limits { bytes: self.options.piece_bytes, looked_at: MAX_SCANNED_VERSIONS }
    }

    /// Returns the checksum of the member list, and whether the list of `other` may differ.
    pub(crate) fn compare_member_lists(
        &self,
        replica: &Replica,
        other: Option<&str>,
    ) -> (u32, bool) {
        let (list, peers) = (checksum(&replica.members), self.peers.borrow());
        let peer = other.and_then(|name| peers.get(name));
        (list, peer.is_none_or(|peer| peer.list_checksum != list))
    }

    /// Returns the header of a message to `other`. It includes this node's member list if that of `other` may differ.
    pub(crate) fn build_header(
        &self,
        replica: &Replica,
        other: Option<&str>,
        options: &SendOptions,
    ) -> MessageHeader {
        let (list, list_differs) = self.compare_member_lists(replica, other);
        MessageHeader {
            from: self.options.name.clone(),
            origin: replica.origin,
            standing: replica.standing.clone(),
            is_returning: replica.before.is_some(),
            clock_ms: self.now_ms(),
            list,
            members: options.list.clone().or_else(|| list_differs.then(|| replica.members.clone())),
            invites: options.merge.is_invitation(),
        }
    }

    /// Processes the header of an admitted message. Returns whether its sender is a member: data are
    /// accepted from no other node.
    pub(crate) async fn process_header(
        &self,
        header: &MessageHeader,
        from: Option<IpAddr>,
    ) -> Result<bool, String> {
        let (_, replica) = self.state()?;
        if header.from == self.options.name {
            if let Some(from) = from.filter(|_| header.origin != replica.origin) {
                self.warnings.note_duplicate_name(&self.options.name, from);
            }
            return Ok(false);
        }
        if self.departure.is_leaving.get() || replica.is_apart {
            return Ok(false);
        }
        let members = self.merge_member_list(&replica, header, from).await;
        self.lifecycle.initial_sync.borrow_mut().note_processed(header);
        if members != replica.members || header.standing != replica.standing {
            self.wakeups.peers_changed.send_replace(());
        }
        if !members.has(&header.from) {
            return Ok(false);
        }
        self.peers.borrow_mut().note(header, self.now_ms());
        self.wakeups.stream.notify_one();
        if header.is_returning || replica.before.is_some() {
            return Ok(true);
        }
        // An empty merge advances this node's GC horizon (`Forget`) or starts a full resync (`Return`).
        if let Agreement::Forget(_) | Agreement::Return = agree(&replica.standing, &header.standing)
        {
            self.try_commit_step(self.merge_step(
                header.standing.clone(),
                Vec::new(),
                Coverage::Same,
            ))
            .await;
            if self.state()?.1.before.is_some() {
                self.env.metrics.replica_returns.inc();
                log::info!(
                    "{} has purged tombstones that this node never received; starting a full resync",
                    header.from
                );
            }
        }
        Ok(true)
    }

    /// Responds to a request of another node.
    pub(crate) async fn handle_request(&self, exchange: &Exchange) -> Result<Bytes, RequestError> {
        let request = &exchange.question;
        let invalid = |error: WireError| RequestError::Refused { detail: error.to_string() };
        let secret = &self.options.secret;
        let ((envelope, decoded), key) =
            wire::open::<(_, SyncRequest)>(secret, request).map_err(invalid)?;
        let version = decoded.ask.version();
        let response = self.respond(envelope, decoded, exchange).await?;
        wire::seal(version, key, &response).map_err(invalid)
    }

    async fn respond(
        &self,
        envelope: Envelope,
        SyncRequest { head: header, ask: body }: SyncRequest,
        exchange: &Exchange,
    ) -> Result<Response, RequestError> {
        let from = exchange.from;
        if !self.lifecycle.has_started() {
            return Err(not_ready("this node is starting".into()));
        }
        if self.state().map_err(not_ready)?.1.is_apart && !envelope.merge.is_invitation() {
            return Err(not_ready("this node has left its store, and links to other nodes only through `conuresh join`".into()));
        }
        let is_admitted = self.admit(&envelope, &header, exchange).await.map_err(not_ready)?;
        // Read the store IDs before the request is executed, since leaving the store replaces them.
        let ids = self.store_ids().map_err(not_ready)?;
        if !is_admitted {
            return Ok(Response::Refused { name: self.options.name.clone(), store: ids.current() });
        }
        let is_member = self.process_header(&header, from).await.map_err(not_ready)?;
        let body = if envelope.is_for(&self.options.name) { body } else { SyncRequestBody::Hello };
        if matches!(body, SyncRequestBody::Leave | SyncRequestBody::ForcedLeave) {
            // If this node is the last member, its normal reply would look like that of a node that has left.
            if !is_member {
                return Err(not_ready(format!(
                    "this node no longer shares a store with {}",
                    header.from
                )));
            }
            self.leave(body == SyncRequestBody::ForcedLeave).await?;
        }
        let (name, result) = (header.from.clone(), self.execute(header, body, is_member));
        let (replica, result) = result.await.map_err(|detail| RequestError::Storage { detail })?;
        let header = self.build_header(&replica, Some(&name), &SendOptions::default());
        Ok(Response::Accepted {
            ids,
            caller_ip: from,
            reply: Box::new(SyncReply { head: header, told: result }),
        })
    }

    /// Executes a request. Returns the result and the state on which it is based.
    async fn execute(
        &self,
        header: MessageHeader,
        body: SyncRequestBody,
        is_member: bool,
    ) -> Result<(Rc<Replica>, SyncReplyBody), String> {
        let merge = |peer_state, records, coverage| {
            self.try_commit_step(self.merge_step(peer_state, records, coverage))
        };
        match body {
            SyncRequestBody::Stream { .. } if self.awaits_first_scan() => {}
            SyncRequestBody::Stream { origin, after, through, mut records } if is_member => {
                if !self.skip_values_if_full(&mut records) {
                    let coverage = Coverage::Stream { origin, after, through };
                    merge(header.standing.clone(), records, coverage).await;
                } else if !records.is_empty() {
                    merge(header.standing.clone(), records, Coverage::Same).await;
                }
            }
            SyncRequestBody::Mend { after, to, records } if is_member => {
                if !records.is_empty() {
                    merge(header.standing.clone(), records, Coverage::Same).await;
                }
                let (state, replica) = self.state()?;
                let records = self.versions_between(&state, &replica, &after, &to)?;
                return Ok((replica, SyncReplyBody::Piece { records, to }));
            }
            SyncRequestBody::Report(depth) if is_member => {
                let report = self.report(depth).await;
                return Ok((self.state()?.1, SyncReplyBody::Document(Ok(report))));
            }
            SyncRequestBody::Relayed(request) if is_member => {
                let document = self.serve_relayed(request).await;
                return Ok((self.state()?.1, SyncReplyBody::Document(document)));
            }
            SyncRequestBody::Walk { after, before, most_bytes: max_bytes } if is_member => {
                let (state, replica) = self.state()?;
                let bytes = max_bytes.clamp(1, self.options.piece_bytes);
                let result = scan_chunk(
                    &state,
                    &replica,
                    &header,
                    after,
                    before,
                    Limits { bytes, ..self.chunk_limits() },
                )
                .map_err(storage_error)?;
                return Ok((replica, result));
            }
            SyncRequestBody::Compare { after, sums } if is_member => {
                let (state, replica) = self.state()?;
                let (state, mut from, mut differing) = (state.uncached(), after, Vec::new());
                for (number, sum) in sums.into_iter().enumerate() {
                    if state.range_checksum(&replica, &from, &sum.to).map_err(storage_error)?
                        != sum.sum
                    {
                        differing.push(number as u32);
                    }
                    from = sum.to;
                }
                return Ok((replica, SyncReplyBody::Differ(differing)));
            }
            _ => {}
        }
        Ok((self.state()?.1, SyncReplyBody::Standing))
    }
}

/// Returns the next chunk of an anti-entropy scan. Returns an empty reply (`Standing`) instead if this node is in a
/// full resync, or if the caller has a different GC horizon and is not in a full resync.
fn scan_chunk(
    state: &KvSnapshot,
    replica: &Replica,
    header: &MessageHeader,
    after: Option<Key>,
    before: Option<Vector>,
    limits: Limits,
) -> Result<SyncReplyBody, StorageError> {
    let found = match before {
        _ if replica.before.is_some() => return Ok(SyncReplyBody::Standing),
        Some(before) => state.all_versions(replica, &after, &before, limits)?,
        None if agree(&replica.standing, &header.standing) == Agreement::Same => {
            state.uncovered_versions(replica, &after, &header.standing.vector, limits)?
        }
        None => return Ok(SyncReplyBody::Standing),
    };
    Ok(SyncReplyBody::Piece { records: found.records, to: found.to })
}
