//! Opening the data directory, as `raft::members::directory` decides.
//!
//! A node with corrupt or missing files that is not needed for a quorum starts anyway, but does not participate ([`Standing::Damaged`]).
//! Files that cannot be opened are left untouched, an empty in-memory store or log takes their place, and the
//! membership actor requests a replacement (`crate::actors::membership`). A node that is needed refuses to start and
//! reports the corruption, because its data may be the only copy.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::{Environment, NodeError, NodeOptions};
use crate::actors::OnFatal;
use crate::actors::fatal_cause::FatalCause;
use crate::actors::identity_store::IdentityStore;
use crate::actors::membership::{begin_recovery, refuse_if_superseded};
use crate::actors::raft::members::directory::{Decision, Directory, decide};
use crate::actors::raft::replay::unapplied_members;
use crate::actors::raft::state_machine::stored_members;
use crate::actors::raft::types::has_quorum_without;
use crate::storage::disk::MemDisk;
use crate::storage::identity::{self, Identity, IdentityError, Standing};
use crate::storage::kv::{self, Kv, KvReader};
use crate::storage::log::{Log, LogWriter, Recovery};
use crate::storage::reserve;
use crate::types::{ClusterId, NodeId};

const REFUSAL_REMEDY: &str = "If a disk is not mounted or the file was moved, put it back. Otherwise move the data directory \
    away and let this node rejoin its cluster. If it has the only copy, restore a backup or see `conure-db recover --help`";
const REPLACEMENT_REMEDY: &str = "This node serves nothing until the other members have replaced its data. If you can put \
    the file back instead, start the node once with membership.replace_damaged=false";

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
    let (disk, stored) = (&env.disk, load_identity(options, env)?);
    let mut directory = Directory::examine(disk, stored.as_ref(), &options.log, &options.store)?;
    let placeholder = || Kv::placeholder(disk.clone(), options.store.clone());
    let mut identity = stored.clone().unwrap_or_else(|| Identity {
        name: options.name.clone(),
        node_id: env.random.next_u64(),
        cluster_id: ClusterId::NONE,
        standing: Standing::Invited,
        is_eventual: options.is_eventual,
    });
    let policy = ReplacementPolicy::from_options(options);
    let reader = match &directory.kv {
        Some(kv) => kv.reader(),
        None => placeholder()?.reader(),
    };
    let log = directory.log.as_ref().map(|(log, ..)| log);
    let opened = match decide(&directory.contents, || {
        policy.can_replace(&reader, log, identity.node_id)
    }) {
        Decision::Refuse(fault) => {
            let has_lost_members = directory.contents.has_run
                && (!knows_later_members(&reader, log) || reader.is_placeholder());
            if has_lost_members
                && stored.is_some()
                && policy.is_enabled
                && !policy.has_seeds
                && !options.is_eventual
            {
                log::error!(
                    "the member list may be unreadable too; if there are other members, set `seeds` to their HTTP addresses \
                     so that this node can request its replacement"
                );
            }
            return Err(directory.error(fault, REFUSAL_REMEDY).into());
        }
        Decision::Replace(fault) => {
            log::error!("{}", directory.error(fault, REPLACEMENT_REMEDY));
            mark_corrupt(&mut identity);
            let empty_log = || Log::open(Arc::new(MemDisk::new()), options.log.clone());
            let (log, log_writer, _) = directory.log.map_or_else(empty_log, Ok)?;
            // A removed node would serve stale reads from its checkpoint, which may predate the access rules.
            let kv = directory.kv.filter(|_| identity.standing == Standing::Damaged);
            Opened { identity, log, log_writer, kv: kv.map_or_else(placeholder, Ok)? }
        }
        Decision::Create => {
            prepare_incarnation(&directory, &mut identity, options, env)?;
            complete(directory, identity, options, env)?
        }
        Decision::Resume => {
            if directory.kv.is_none() {
                log::warn!("{} is missing; rebuilding it from the log", disk.locate(kv::FILE));
            }
            if identity.standing == Standing::Damaged && !policy.is_enabled {
                // An earlier run marked the node as corrupt but discarded none of its data.
                log::warn!(
                    "corruption was found on this node in an earlier run; starting anyway because membership.replace_damaged is off"
                );
                identity.standing = Standing::Invited;
            }
            complete(directory, identity, options, env)?
        }
    };
    // The identity is stored last, so that one which takes part in a cluster proves that the other files have existed.
    if stored.as_ref() != Some(&opened.identity) {
        opened.identity.store(disk)?;
    }
    Ok(opened)
}

/// Takes the steps that precede the creation of a new incarnation's log.
fn prepare_incarnation(
    directory: &Directory,
    identity: &mut Identity,
    options: &NodeOptions,
    env: &Environment,
) -> Result<(), NodeError> {
    let disk = &env.disk;
    if directory.contents.standing.is_none() {
        // A wrong path or an unmounted volume looks like a new node.
        log::info!("data directory {} is empty; initializing a new node", disk.locate(""));
        identity.store(disk)?;
    } else if identity.standing == Standing::Resetting {
        log::info!("discarding any files of this node's previous incarnation");
        Log::wipe(disk)?;
        Kv::placeholder(disk.clone(), options.store.clone())?.wipe()?;
    }
    if matches!(identity.standing, Standing::Resetting | Standing::Damaged) {
        identity.standing = Standing::Invited;
    }
    // Any other node first looks for a cluster to which it belongs (`crate::actors::membership::discovery`).
    if options.is_eventual && !identity.cluster_id.is_some() {
        identity.cluster_id = ClusterId(env.random.next_u128());
        identity.standing = Standing::Founder;
    }
    if let Some(kv) = &directory.kv {
        begin_recovery(&**disk, &kv.reader().snapshot())
            .map_err(|source| IdentityError::Io { file: disk.locate(""), source })?;
    }
    Ok(())
}

/// Creates the files that an accepted directory lacks.
fn complete(
    directory: Directory,
    identity: Identity,
    options: &NodeOptions,
    env: &Environment,
) -> Result<Opened, NodeError> {
    let create_log = || Log::open(env.disk.clone(), options.log.clone());
    let (log, mut log_writer, recovery) = directory.log.map_or_else(create_log, Ok)?;
    log_recovery(&recovery);
    let kv = directory.kv.map_or_else(|| Kv::open(env.disk.clone(), options.store.clone()), Ok)?;
    log_writer.set_owner(identity.node_id)?;
    Ok(Opened { identity, log, log_writer, kv })
}

/// Loads the identity, if there is one, and checks it against the settings.
fn load_identity(
    options: &NodeOptions,
    env: &Environment,
) -> Result<Option<Identity>, IdentityError> {
    let directory = env.disk.locate("");
    refuse_if_superseded(&*env.disk)
        .map_err(|source| IdentityError::Io { file: directory.clone(), source })?;
    let Some(identity) = Identity::load(&env.disk)? else { return Ok(None) };
    let Identity { name, node_id, standing, is_eventual, .. } = identity.clone();
    log::info!("opened data directory {directory} of node {name} (incarnation {node_id:016x})");
    // An unfinished restore has not recorded its kind yet, and is refused in any case.
    let is_final = standing != Standing::Restoring;
    // Checked before the name, which also differs if the wrong command was used.
    if is_final && is_eventual != options.is_eventual {
        return Err(IdentityError::OtherKind { directory, is_eventual });
    }
    if is_final && name != options.name {
        let (file, configured) = (env.disk.locate(identity::FILE), options.name.clone());
        return Err(IdentityError::OtherNode { file, stored: name, configured });
    }
    Ok(Some(identity))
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
        let own = options.raft_advertise_addr.as_ref().unwrap_or(&options.raft_addr);
        ReplacementPolicy {
            is_enabled: options.rules.replace_damaged,
            has_seeds: !options.seeds.is_empty() || options.cluster.iter().any(|it| it != own),
        }
    }

    /// Returns whether the node can be replaced. If its membership is unreadable, it needs seeds to contact.
    fn can_replace(self, reader: &KvReader, log: Option<&Log>, own: NodeId) -> bool {
        let state = reader.snapshot();
        let stored = stored_members(&state).unwrap_or_default();
        let is_known = !stored.is_empty() && knows_later_members(reader, log);
        // Either list may be outdated, so one with a quorum suffices. The leader checks again before any data is discarded.
        let logged = || log.and_then(|log| unapplied_members(&state, log));
        self.is_enabled
            && (has_quorum_without(&stored, own)
                || !is_known && self.has_seeds
                || logged().is_some_and(|members| has_quorum_without(&members, own)))
    }
}

/// Returns whether the log continues the store. Otherwise, changes of the membership may be missing from both.
fn knows_later_members(reader: &KvReader, log: Option<&Log>) -> bool {
    log.is_some_and(|log| log.state().gap_after(reader.snapshot().applied()).is_none())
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
            && policy.can_replace(&reader, log.as_deref(), identity_store.identity().node_id)
            && let Err(error) = identity_store.change(mark_corrupt)
        {
            log::error!("failed to mark this node as corrupt: {error}");
        }
        on_fatal(reason);
    })
}
