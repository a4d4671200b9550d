//! Compatibility with nodes of release 0.2, for rolling upgrades.
//!
//! These nodes use message version 3, which has no store IDs, and they merge with every node that sends them a member
//! list. Their store IDs are derived from the members that their messages name. When the node at an address refuses
//! version 4, an anonymous probe identifies it before any member list or data are sent in version 3.

use std::time::Duration;

use bytes::Bytes;

use super::Core;
use super::outgoing::{CallError, Destination, HELLO_TIMEOUT, SendOptions};
use super::wire::{self, Envelope, Merge, MessageHeader, SyncReply, SyncRequest, SyncRequestBody};
use crate::eventual::{StoreId, StoreIds, SyncState};

/// Returns the envelope that a request of version 3 implies.
pub fn implied_envelope(header: &MessageHeader) -> Envelope {
    // A node that has no other members sends requests only to its seeds, so this must be a call to a seed.
    let is_alone = header.members.as_ref().is_some_and(|list| list.present().count() == 1);
    let merge = if header.invites && !header.from.is_empty() {
        Merge::Join
    } else if is_alone {
        Merge::Seed
    } else {
        Merge::Never
    };
    Envelope { ids: derived_ids(header), to: None, merge }
}

fn derived_ids(header: &MessageHeader) -> StoreIds {
    let own = StoreIds::from(StoreId::from_member(&header.from, header.origin.joined_ms()));
    header.members.iter().fold(own, |ids, list| ids.union(&StoreIds::from_members(list)))
}

fn refusal(header: &MessageHeader) -> CallError {
    CallError::Refused { name: header.from.clone(), store: derived_ids(header).current() }
}

impl Core {
    /// Returns whether requests to this destination are sent in version 3.
    pub fn is_legacy(&self, to: &Destination) -> bool {
        self.legacy_peers.borrow().contains_key(&to.to_string())
    }

    /// Identifies the node that has refused version 4, and uses version 3 for it if it is admitted.
    pub async fn probe_legacy(
        &self,
        to: &Destination,
        options: &SendOptions,
    ) -> Result<(), CallError> {
        let header = MessageHeader {
            from: String::new(),
            origin: self.state()?.1.origin,
            standing: SyncState::default(),
            is_returning: false,
            clock_ms: self.now_ms(),
            list: 0,
            members: None,
            // A node that has left its store responds only to invitations.
            invites: options.merge.is_invitation(),
        };
        let probe = wire::seal(
            self.options.secret.present(),
            &SyncRequest { head: header, ask: SyncRequestBody::Hello },
        )?;
        let SyncReply { head: header, .. } = self.transmit_legacy(to, probe, HELLO_TIMEOUT).await?;
        let is_addressed = options.addressed_name(to).is_none_or(|name| *name == header.from);
        let may_merge =
            options.merge != Merge::Never && is_addressed && header.from != self.options.name;
        if !may_merge && !self.store_ids()?.intersects(&derived_ids(&header)) {
            return Err(refusal(&header));
        }
        if !is_addressed && to.name.is_some() {
            return Err(CallError::OtherMember { name: header.from });
        }
        self.legacy_peers.borrow_mut().insert(to.to_string(), header.origin);
        Ok(())
    }

    /// Sends a request of version 3. After a failure or a restart of the peer, version 4 is tried again.
    pub async fn call_legacy(
        &self,
        to: &Destination,
        encoded: Bytes,
        merge: Merge,
        limit: Duration,
    ) -> Result<SyncReply, CallError> {
        let reply = self.transmit_legacy(to, encoded, limit).await;
        let probed = self.legacy_peers.borrow().get(&to.to_string()).copied();
        let is_probed = reply.as_ref().is_ok_and(|reply| Some(reply.head.origin) == probed);
        if !is_probed {
            self.legacy_peers.borrow_mut().remove(&to.to_string());
        }
        let reply = reply?;
        let ids = derived_ids(&reply.head);
        let may_merge = is_probed && merge != Merge::Never;
        if !may_merge && !self.store_ids()?.intersects(&ids) {
            return Err(refusal(&reply.head));
        }
        self.merge_store_ids(&ids, &reply.head, merge).await?;
        self.note_own_address(None);
        Ok(reply)
    }

    async fn transmit_legacy(
        &self,
        to: &Destination,
        encoded: Bytes,
        limit: Duration,
    ) -> Result<SyncReply, CallError> {
        let bytes = self.transmit(to, encoded, limit).await?;
        Ok(wire::open(&self.options.secret, &bytes)?.0)
    }
}
