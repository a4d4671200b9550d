//! Opening the data directory, and handling corruption found at startup.
//!
//! A corrupt node that is not needed for a quorum starts anyway, but does not participate ([`Standing::Damaged`]).
//! Files that cannot be opened are left untouched, an empty in-memory store or log takes their place, and the
//! membership actor requests a replacement (`crate::actors::membership`). A node that is needed refuses to start and
//! reports the corruption, because its data may be the only copy.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::{Environment, NodeError, NodeOptions};
use crate::actors::OnFatal;
use crate::actors::fatal_cause::FatalCause;
use crate::actors::identity_store::IdentityStore;
use crate::actors::membership::refuse_if_superseded;
use crate::actors::raft::replay::unapplied_members;
use crate::actors::raft::state_machine::stored_members;
use crate::actors::raft::types::has_quorum_without;
use crate::storage::disk::MemDisk;
use crate::storage::identity::{self, Identity, IdentityError, Standing};
use crate::storage::kv::{Kv, KvReader};
use crate::storage::log::{Log, LogWriter, Recovery};
use crate::storage::reserve;
use crate::types::{ClusterId, NodeId};

/// The opened contents of a data directory.
pub(super) struct Opened {
    pub identity: Identity,
    pub log: Log,
    pub log_writer: LogWriter,
    pub kv: Kv,
}

/// Opens the data directory. Crash recovery writes to the disk, so if that is full, releases the reserve and retries.
pub(super) fn open_releasing_reserve(
    options: &NodeOptions,
    env: &Environment,
) -> Result<Opened, NodeError> {
    match open(options, env) {
        Err(error) if error.is_disk_full() => {
            log::warn!("the disk is full; releasing the reserved space in order to start: {error}");
            match reserve::remove_leftover(&*env.disk).map_err(NodeError::Reserve)? {
                true => open(options, env),
                false => Err(error),
            }
        }
        opened => opened,
    }
}

fn open(options: &NodeOptions, env: &Environment) -> Result<Opened, NodeError> {
    let mut identity = load_identity(options, env)?;
    let disk = &env.disk;
    let mut corruption = None;
    let log = unless_corrupt(Log::open(disk.clone(), options.log.clone()), &mut corruption)?;
    let kv = unless_corrupt(Kv::open(disk.clone(), options.store.clone()), &mut corruption)?;
    if let (Some((log, ..)), Some(kv)) = (&log, &kv) {
        unless_corrupt(check_no_gap(log, &kv.reader()), &mut corruption)?;
    }
    if let Some(corruption) = corruption {
        let reader = kv.as_ref().map(Kv::reader);
        let policy = ReplacementPolicy::from_options(options);
        if !policy.can_replace(reader.as_ref(), log.as_ref().map(|(log, ..)| log), identity.node_id)
        {
            if reader.is_none() && policy.is_enabled {
                log::error!(
                    "the member list is unreadable too; set `seeds` to the HTTP addresses of other members so \
                     that this node can request its replacement"
                );
            }
            return Err(corruption);
        }
        log::error!("{corruption}");
        mark_corrupt(&mut identity);
        identity.store(disk)?;
    } else if identity.standing == Standing::Damaged && !options.rules.replace_damaged {
        // An earlier run marked the node as corrupt but discarded none of its data, so it can resume as after an
        // ordinary restart.
        log::warn!(
            "corruption was found on this node in an earlier run; starting anyway because membership.replace_damaged is off"
        );
        identity.standing = Standing::Invited;
        identity.store(disk)?;
    }
    let (log, log_writer, recovery) = match log {
        Some(opened) => opened,
        None => Log::open(Arc::new(MemDisk::new()), options.log.clone())?,
    };
    log_recovery(&recovery);
    let kv = match kv {
        Some(kv) => kv,
        None => Kv::placeholder(disk.clone(), options.store.clone())?,
    };
    Ok(Opened { identity, log, log_writer, kv })
}

/// Loads this node's identity, or generates one for an empty data directory. Completes a reset that a crash
/// interrupted.
fn load_identity(options: &NodeOptions, env: &Environment) -> Result<Identity, IdentityError> {
    refuse_if_superseded(&*env.disk)
        .map_err(|source| IdentityError::Io { file: env.disk.locate(""), source })?;
    let stored = Identity::load(&env.disk)?;
    log_directory(&env.disk.locate(""), stored.as_ref());
    let mut identity = match stored.clone() {
        Some(identity) if identity.standing == Standing::Restoring => {
            let file = env.disk.locate(identity::FILE);
            return Err(IdentityError::HalfRestored { file });
        }
        // Checked before the name, which also differs if the wrong command was used.
        Some(identity) if identity.is_eventual != options.is_eventual => {
            let directory = env.disk.locate("");
            return Err(IdentityError::OtherKind { directory, is_eventual: identity.is_eventual });
        }
        Some(identity) if identity.name != options.name => {
            return Err(IdentityError::OtherNode {
                file: env.disk.locate(identity::FILE),
                stored: identity.name,
                configured: options.name.clone(),
            });
        }
        Some(identity) => identity,
        None => Identity {
            name: options.name.clone(),
            node_id: env.random.next_u64(),
            cluster_id: ClusterId::NONE,
            standing: Standing::Invited,
            is_eventual: options.is_eventual,
        },
    };
    if identity.standing == Standing::Resetting {
        log::info!("completing an interrupted reset of this node");
        let io = |source| IdentityError::Io { file: env.disk.locate(""), source };
        for name in env.disk.list().map_err(io)? {
            if name != identity::FILE {
                env.disk.remove(&name).map_err(io)?;
            }
        }
        env.disk.sync_dir().map_err(io)?;
        identity.standing = Standing::Invited;
    }
    // A node with seeds or peers queries them before it bootstraps (`crate::actors::membership::discovery`).
    let own = options.raft_advertise_addr.as_ref().unwrap_or(&options.raft_addr);
    let has_no_peers =
        options.seeds.is_empty() && options.cluster.iter().all(|address| address == own);
    if options.founds && has_no_peers && !identity.cluster_id.is_some() {
        identity.cluster_id = ClusterId(env.random.next_u128());
        identity.standing = Standing::Founder;
    }
    if stored.as_ref() != Some(&identity) {
        identity.store(&env.disk)?;
    }
    Ok(identity)
}

/// Logs the data directory, because a wrong path or an unmounted volume looks like a new node.
fn log_directory(directory: &str, stored: Option<&Identity>) {
    match stored {
        None => {
            log::info!("data directory {directory} is empty; initializing a new node")
        }
        Some(Identity { name, node_id, .. }) => {
            log::info!(
                "opened data directory {directory} of node {name} (incarnation {node_id:016x})"
            );
        }
    }
}

/// Returns the opened value, or `None` if it is corrupt. The first corruption error is stored in `corruption`.
fn unless_corrupt<T, E: Into<NodeError>>(
    opened: Result<T, E>,
    corruption: &mut Option<NodeError>,
) -> Result<Option<T>, NodeError> {
    let error = match opened {
        Ok(opened) => return Ok(Some(opened)),
        Err(error) => error.into(),
    };
    match error.is_corrupt() {
        true => {
            corruption.get_or_insert(error);
            Ok(None)
        }
        false => Err(error),
    }
}

fn log_recovery(recovery: &Recovery) {
    match &recovery.torn {
        None => log::info!("Raft log verified: {} entries", recovery.entries),
        Some(torn) => log::info!(
            "Raft log recovered: {} entries; discarded an incomplete, unacknowledged write from {} at offset {}",
            recovery.entries,
            torn.segment,
            torn.offset
        ),
    }
}

/// Checks that there is no gap between the store's applied index and the start of the log.
fn check_no_gap(log: &Log, reader: &KvReader) -> Result<(), NodeError> {
    let applied = reader.snapshot().applied();
    match log.state().gap_after(applied) {
        Some(purged) => Err(NodeError::Gap { applied, purged }),
        None => Ok(()),
    }
}

/// Marks the node as corrupt, so that it no longer participates. Does nothing unless it is a regular member: a node
/// that was removed or is being reset, for example, keeps that status.
fn mark_corrupt(identity: &mut Identity) {
    if matches!(identity.standing, Standing::Invited | Standing::Founder) {
        identity.standing = Standing::Damaged;
    }
}

/// The settings that decide whether the cluster can do without this node until it is replaced.
#[derive(Clone, Copy)]
struct ReplacementPolicy {
    is_enabled: bool,
    has_seeds: bool,
}

impl ReplacementPolicy {
    fn from_options(options: &NodeOptions) -> ReplacementPolicy {
        ReplacementPolicy {
            is_enabled: options.rules.replace_damaged,
            has_seeds: !options.seeds.is_empty() || !options.cluster.is_empty(),
        }
    }

    /// Returns whether the node can be replaced. If its membership is unreadable, it needs seeds to contact.
    fn can_replace(self, reader: Option<&KvReader>, log: Option<&Log>, own: NodeId) -> bool {
        let state = reader.map(KvReader::snapshot);
        let members = state.as_ref().map(|state| stored_members(state).unwrap_or_default());
        // Either list may be outdated, so one with a quorum suffices. The leader checks again before any data is discarded.
        let has_quorum_in_log = || {
            let members = state.zip(log).and_then(|(state, log)| unapplied_members(&state, log));
            members.is_some_and(|members| has_quorum_without(&members, own))
        };
        self.is_enabled
            && match members.filter(|members| !members.is_empty()) {
                Some(members) => has_quorum_without(&members, own) || has_quorum_in_log(),
                None => self.has_seeds,
            }
    }
}

/// Wraps `on_fatal` so that a replaceable node is first marked as corrupt if corruption is the cause. The next start
/// would otherwise fail on the same corruption.
pub(super) fn with_corruption_marking(
    on_fatal: OnFatal,
    cause: FatalCause,
    identity_store: Arc<IdentityStore>,
    reader: KvReader,
    log: Arc<ArcSwapOption<Log>>,
    options: &NodeOptions,
) -> OnFatal {
    let policy = ReplacementPolicy::from_options(options);
    Arc::new(move |reason| {
        let log = log.load_full();
        let log_corruption = log.as_ref().and_then(|log| log.last_corruption());
        // The corruption may also be in a received snapshot, which the next start discards.
        let is_own_data_corrupt = reader.damage().or(log_corruption).is_some();
        if cause.is_corruption()
            && is_own_data_corrupt
            && policy.can_replace(Some(&reader), log.as_deref(), identity_store.identity().node_id)
            && let Err(error) = identity_store.change(mark_corrupt)
        {
            log::error!("failed to mark this node as corrupt: {error}");
        }
        on_fatal(reason);
    })
}
