//! The comparison of a node's settings with what its data directory holds.
//!
//! It runs after the replay and before Raft starts. A node that it refuses has not spoken to its peers, and its earlier release
//! can still open the directory. The outlook repeats it with the settings of the next start.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::context::Context;
use super::state_machine::stored_members;
use crate::actors::messages::diagnostics::Backlog;
use crate::protections::{ProtectionKind, Protections};
use crate::storage::identity::Standing;
use crate::storage::marker::Marker;
use crate::types::{Access, Level};

/// Checks whether a node's listeners suit its store. The error has the cause and the remedy.
pub type NetworkReview =
    Arc<dyn Fn(StoredState) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// What a node knows of its store without asking its peers.
pub struct StoredState {
    pub level: Level,
    /// The other members. A node that was removed has none.
    pub peers: Vec<StoredPeer>,
    /// `None` while the node may lack a change of the rules.
    pub access: Option<Arc<Access>>,
}

pub struct StoredPeer {
    pub name: String,
    /// Its Raft address, or that of its replication if the store is eventually consistent.
    pub address: String,
}

/// Checks that a node with these settings may run on the directory of `context`.
///
/// # Errors
///
/// Returns the cause and the remedy.
pub(crate) async fn check(
    context: &Context,
    protections: &Protections,
    network: Option<&NetworkReview>,
) -> Result<(), String> {
    // The repair of a corrupt store must be able to start, and reports the corruption itself.
    let state = stored_state(context).ok();
    let earlier = recorded_protections(context).map_err(|error| {
        format!("cannot read {}: {error}", context.space.disk.locate(Marker::PROTECTIONS.name()))
    })?;
    let has_users = context.reader.snapshot().access().is_ok_and(|access| !access.is_open());
    protections.check_restart(&earlier, has_users || context.root_password.is_some())?;
    match network.zip(state) {
        Some((review, state)) => review(state).await,
        None => Ok(()),
    }
}

/// Records the protections with which the node starts. A failure is only logged, since a node must be able to start on a full disk.
pub(crate) fn record_protections(context: &Context) {
    let present = &context.protections.present;
    if recorded_protections(context).is_ok_and(|recorded| recorded == *present) {
        return;
    }
    let text = Vec::from_iter(present.iter().map(ProtectionKind::to_string)).join(" ");
    if let Err(error) = Marker::PROTECTIONS.write(&*context.space.disk, &text) {
        log::warn!("failed to record the protections of this node: {error}");
    }
}

fn recorded_protections(context: &Context) -> io::Result<BTreeSet<ProtectionKind>> {
    let text = Marker::PROTECTIONS.read(&*context.space.disk)?.unwrap_or_default();
    Ok(text.split_whitespace().filter_map(|name| name.parse().ok()).collect())
}

fn stored_state(context: &Context) -> io::Result<StoredState> {
    let (state, own_name) = (context.reader.snapshot(), context.identity.borrow().name.clone());
    let mut peers = match state.replica().map_err(io::Error::other)? {
        Some(replica) => Vec::from_iter(
            replica
                .members
                .present()
                .map(|(name, it)| StoredPeer { name: name.clone(), address: it.address.clone() }),
        ),
        None => Vec::from_iter(
            stored_members(&state)?
                .into_iter()
                .map(|it| StoredPeer { name: it.name, address: it.raft_addr }),
        ),
    };
    let was_removed = context.identity.borrow().standing == Standing::Removed;
    peers.retain(|peer| peer.name != own_name && !was_removed);
    let has_rules = matches!(context.not_ready.backlog(), Backlog::Nothing | Backlog::Entries);
    let access = state.access().map_err(io::Error::other)?;
    Ok(StoredState { level: state.level(), peers, access: has_rules.then_some(access) })
}
