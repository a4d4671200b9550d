//! Listing, adding and removing members, in a Raft cluster or in a KVS store.
//!
//! Each call tries Raft's route first. A KVS node refuses that with `not_found`.

use glob::Pattern;
use serde_json::json;

use super::exit::Failure;
use super::health;
use super::run::Session;
use crate::api::cluster::{Join, REPLICA_ROLE};
use crate::client::{Client, ClientError, Member, Members};

/// Returns whether an error is the refusal of a request that only a Raft cluster serves.
pub(super) fn needs_raft(error: &ClientError) -> bool {
    error.is_code("not_found")
}

/// Lists the members. Those of a KVS store have the suffrage `replica`.
pub(super) async fn list(client: &Client) -> Result<Members, ClientError> {
    let mut servers = match client.members().await {
        Err(error) if needs_raft(&error) => client.replicas().await?,
        members => return members,
    };
    let scheme = if client.current_server().starts_with("https:") { "https://" } else { "http://" };
    for Member { address, http_address, .. } in &mut servers {
        *http_address = format!("{}{address}", if address.contains("://") { "" } else { scheme });
    }
    // The list omits members that have been silent for ten minutes.
    for known in health::fetch(client).await?.unwrap_or_default().members {
        if servers.iter().all(|listed| listed.id != known.id) {
            servers.push(Member { id: known.id, ..Member::default() });
        }
    }
    servers.iter_mut().for_each(|member| member.suffrage = REPLICA_ROLE.into());
    Ok(Members { servers, ..Members::default() })
}

pub(super) fn are_replicas(members: &Members) -> bool {
    members.servers.iter().any(|member| member.suffrage == REPLICA_ROLE)
}

impl Session {
    pub(super) async fn join(&self, join: &Join) -> Result<(), Failure> {
        match self.client.join(join).await {
            Err(error) if needs_raft(&error) && (join.nonvoter || join.http_addr.is_some()) => {
                let message =
                    "a KVS node has one address and no vote; omit --http-addr and --nonvoter";
                return Err(Failure::Extra(message.into()));
            }
            Err(error) if needs_raft(&error) => {
                self.client.join_replica(&join.id, &join.raft_addr).await?
            }
            result => result?,
        }
        self.print_message("OK")
    }

    pub(super) async fn declare_standalone(&self, id: &str) -> Result<(), Failure> {
        match self.client.declare_standalone(id).await {
            Err(error) if error.is_code("not_found") => Err(Failure::Extra(
                "standalone needs a KVS node; for a Raft node, see `conure-db recover`".into(),
            )),
            result => result.map_err(Failure::from).and_then(|()| self.print_message("OK")),
        }
    }

    pub(super) async fn remove(&self, id: &str, is_forced: bool) -> Result<(), Failure> {
        match self.client.remove(id).await {
            Err(error) if needs_raft(&error) => {}
            result => return Ok(result?),
        }
        if is_forced {
            Ok(self.client.remove_replica(id, true).await?)
        } else {
            Ok(self.client.remove_reachable_replica(id).await?)
        }
    }

    /// Removes the members whose names match, one at a time. The leader is removed last, so that leadership is
    /// transferred only once. So is the KVS node that serves the requests.
    pub(super) async fn remove_matching(
        &self,
        pattern: &Pattern,
        except: &[String],
        is_forced: bool,
    ) -> Result<(), Failure> {
        let members = list(&self.client).await?;
        let should_remove =
            |name: &str| pattern.matches(name) && !except.iter().any(|excepted| excepted == name);
        let mut to_remove: Vec<_> =
            members.servers.iter().filter(|member| should_remove(&member.id)).collect();
        if to_remove.is_empty() {
            return self.print_message("OK no member matches");
        }
        if to_remove.len() == members.servers.len() {
            return Err(Failure::NobodyLeft);
        }
        let server =
            if are_replicas(&members) { Some(self.client.status().await?.node_id) } else { None };
        to_remove
            .sort_by_key(|member| members.is_led_by(member) || server.as_ref() == Some(&member.id));
        for member in to_remove {
            self.remove(&member.id, is_forced).await?;
            self.print_result(
                || format!("OK removed {}\n", member.id),
                || json!({ "removed": member.id }),
            )?;
        }
        Ok(())
    }
}
