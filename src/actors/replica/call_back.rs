//! The call back that precedes a merge of two stores.
//!
//! After a merge, the members fetch the keys of the other store. A node that can call them, but cannot be called, would have them wait
//! for keys that they cannot get.

use std::net::IpAddr;

use super::Core;
use super::address::with_ip;
use super::outgoing::{CallError, Destination, SendOptions};
use super::wire::{Envelope, Merge, MessageHeader, SyncRequestBody};

/// Part of the refusal of a node that has no address of its own, and whose requests arrive through a local proxy.
pub(crate) const SEEN_AS_LOCAL: &str = "its requests arrive from a loopback address";

impl Core {
    /// Checks that the sender of a request for a merge responds at its own address.
    pub(crate) async fn call_back(
        &self,
        envelope: &Envelope,
        header: &MessageHeader,
        from: Option<IpAddr>,
    ) -> Result<(), String> {
        let listed = header.members.as_ref().and_then(|members| members.get(&header.from));
        // A node without a store has no keys, and a Raft cluster has checked the addresses of its members.
        let (Some(listed), Some(store), Merge::Seed | Merge::Join) =
            (listed, envelope.ids.current(), envelope.merge)
        else {
            return Ok(());
        };
        let observed = from.and_then(|ip| with_ip(&listed.address, ip));
        let to = Destination::at(&observed.map_or(listed.address.clone(), |it| it.to_string()));
        let options = SendOptions {
            merge: Merge::PROBE,
            expected_name: Some(header.from.clone()),
            list: None,
        };
        let (_, replica) = self.state()?;
        let failure =
            match self.send_with_state(&replica, &to, SyncRequestBody::Hello, &options).await {
                // Another merge may have given it an older ID meanwhile.
                Err(CallError::Refused { name, store: Some(found) })
                    if name == header.from && found <= store =>
                {
                    return Ok(());
                }
                Ok(reply) if reply.head.origin == header.origin => return Ok(()),
                _ if observed.is_some_and(|it| it.ip().is_loopback()) => SEEN_AS_LOCAL.to_owned(),
                Ok(_) | Err(CallError::Refused { .. }) => "another node responds there".to_owned(),
                Err(error) => error.to_string(),
            };
        let (own, name) = (&self.options.name, &header.from);
        let reason = format!(
            "{own} does not merge with the store of {name}, because it cannot call {name} back at {to}: {failure}. Check the \
             `bind_address` or `http_advertise_addr` of {name}, and its firewall"
        );
        self.warnings.log(reason.clone());
        Err(reason)
    }
}
