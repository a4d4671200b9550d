//! The recovered node's side of a succession: it finds and records its [`Role`], and reports old members that still run.
//!
//! The recovered node decides while it is alone. When it admits a member, its role becomes a replicated value, which all members
//! adopt. Only an operator can then change it, and only from a rehearsal to a successor.
//!
//! A node that does not take over keeps out of the old cluster's backup. If it is alone and has the address of an old member,
//! it also refuses requests, because they are meant for that cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::role::{NEXT_ADDRESS, Role, UNDECIDED};
use super::search::Search;
use crate::actors::membership::{CHANGE_TIMEOUT, TICK};
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::members::client_writes::ClientWrites;
use crate::actors::raft::members::lineage::{Findings, Predecessor, stored_predecessors};
use crate::actors::raft::members::not_ready::Cause;
use crate::storage::disk::Disk;
use crate::storage::identity::{Identity, Standing};
use crate::storage::kv::{self, Kv, KvSnapshot};
use crate::storage::marker::Marker;
use crate::storage::store::StoreOptions;
use crate::types::ClusterId;

/// The interval between searches for old members is this fraction of the uptime, because their addresses may be reused.
const UPTIME_DIVISOR: u32 = 60;
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_mins(10);

const CHECKING: &str = "this node was recovered, and is checking that the old cluster is lost";
const TAKEOVER_REMEDY: &str = "To replace that cluster, stop this node, run `conure-db confirm-recovery` on its data directory, and start it again";

/// Records an operator's decision that the stopped node on `disk` replaces its old cluster, whose id is returned.
///
/// # Errors
///
/// Fails if the node was not recovered, or its files cannot be read or written.
pub fn confirm_recovery(disk: &Arc<dyn Disk>) -> io::Result<ClusterId> {
    let not_recovered = || {
        io::Error::other(format!(
            "{} holds no node that was created with --quorum-is-lost or --force-new-cluster; check the path",
            disk.locate("")
        ))
    };
    let has_store = disk.list()?.iter().any(|name| name == kv::FILE);
    let identity = Identity::load(disk).map_err(io::Error::other)?;
    let identity = identity.filter(|_| has_store).ok_or_else(not_recovered)?;
    let kv = Kv::open(disk.clone(), StoreOptions::default()).map_err(io::Error::other)?;
    let old =
        stored_predecessors(&kv.reader().snapshot())?.first().ok_or_else(not_recovered)?.cluster_id;
    Marker::RECOVERED
        .write(&**disk, &Role::Successor.to_marker(identity.cluster_id, NEXT_ADDRESS))?;
    Ok(old)
}

/// Gives a node that was just recovered its marker file, so that the loss of that file can be told from a first start.
pub fn begin_recovery(disk: &dyn Disk, state: &KvSnapshot) -> io::Result<()> {
    if !stored_predecessors(state)?.is_empty() && Marker::RECOVERED.read(disk)?.is_none() {
        Marker::RECOVERED.write(disk, UNDECIDED)?;
    }
    Ok(())
}

pub(super) struct Confirmation {
    admin: Admin,
    disk: Arc<dyn Disk>,
    listed: Vec<String>,
    /// The cluster whose predecessors are known.
    cluster_id: ClusterId,
    predecessors: Vec<Predecessor>,
    role: Role,
    /// The text of the marker file, if it exists.
    recorded: Option<String>,
    writes: ClientWrites,
}

impl Confirmation {
    pub(crate) fn new(admin: Admin, disk: Arc<dyn Disk>, listed: Vec<String>) -> Confirmation {
        let mut this = Confirmation {
            admin,
            disk,
            listed,
            cluster_id: ClusterId::NONE,
            predecessors: Vec::new(),
            role: Role::Undecided,
            recorded: None,
            writes: ClientWrites::default(),
        };
        this.load();
        this
    }

    pub(crate) async fn run(mut self, callers: watch::Receiver<Option<PeerInfo>>) {
        // The recorded members may be outdated. A leader that expects a member at this address dials it within this time.
        let caller_wait = MIN_INTERVAL + 2 * self.admin.context().timing.heartbeat_interval;
        let is_open = matches!(self.role, Role::Undecided | Role::Provisional);
        let mut interval = if is_open { caller_wait } else { Duration::ZERO };
        loop {
            if self.predecessors.is_empty() {
                sleep(MIN_INTERVAL).await;
                self.load();
                continue;
            }
            let search = async {
                sleep(interval).await;
                let caller = callers.borrow().as_ref().map(|it| it.raft_addr.clone());
                Search::run(&self.admin, self.predecessors.clone(), self.listed.clone(), caller)
                    .await
            };
            let search = tokio::select! {
                biased;
                role = until_role_changes(&self.admin, &mut self.writes, self.role) => Err(role),
                search = search => Ok(search),
            };
            interval = MIN_INTERVAL;
            match search {
                _ if self.cluster_id != self.admin.cluster_id() => self.load(),
                Ok(search) => {
                    self.conclude(&search).await;
                    let is_shared = self.share_role().await;
                    if matches!(self.role, Role::Successor | Role::Rehearsal | Role::Rejected)
                        && search.running().is_empty()
                        && is_shared
                    {
                        interval = (self.admin.uptime() / UPTIME_DIVISOR)
                            .clamp(MIN_INTERVAL, MAX_INTERVAL);
                    }
                }
                Err(role) => self.enter(role),
            }
        }
    }

    /// Tells the cluster of a takeover that only this node knows of: an operator has confirmed it here, or it dates from before
    /// protocol level 13. Returns whether nothing remains to be told.
    async fn share_role(&self) -> bool {
        if self.role != Role::Successor || is_on_its_own(&self.admin) {
            return true;
        }
        let context = self.admin.context();
        context.decide_recovery(true, CHANGE_TIMEOUT).await.is_ok()
            && decision(&self.admin).is_some()
    }

    /// Reads the predecessors and the role, once the node has the state of a cluster.
    fn load(&mut self) {
        let (cluster_id, context) = (self.admin.cluster_id(), self.admin.context());
        if cluster_id == self.cluster_id {
            return;
        }
        self.predecessors.clear();
        if context.identity.borrow().standing == Standing::Resetting
            || context.reader.snapshot().applied().is_none()
        {
            return;
        }
        match context.predecessors() {
            Ok(predecessors) => (self.cluster_id, self.predecessors) = (cluster_id, predecessors),
            Err(error) => {
                return self
                    .hold(format!("this node cannot read whether it was recovered: {error}"));
            }
        }
        self.publish(|findings| *findings = Findings::default());
        if self.predecessors.is_empty() {
            self.admin.context().not_ready.withdraw(Cause::Recovery);
            return;
        }
        self.hold(CHECKING.into());
        self.writes = ClientWrites::default();
        self.read_role();
        self.role = adopted(&self.admin, self.role);
        if self.role == Role::Successor {
            self.enter(Role::Successor);
        }
        self.publish(|findings| findings.is_rehearsal = self.role.is_rehearsal());
    }

    fn read_role(&mut self) {
        let text = Marker::RECOVERED.read(&*self.disk);
        self.role = match &text {
            // The founder has had the file since before its log.
            Ok(None) if self.admin.has_bootstrapped() => Role::Unreadable,
            Ok(None) => Role::Undecided,
            Ok(Some(text)) => Role::from_marker(text, self.cluster_id, &self.own_address()),
            Err(_) => Role::Unreadable,
        };
        self.recorded = text.ok().flatten();
    }

    async fn conclude(&mut self, search: &Search) {
        if self.role == Role::Unreadable {
            self.read_role();
        }
        let (old, mut has_writes) = (search.old_cluster(), false);
        if is_on_its_own(&self.admin)
            && self.role == Role::Provisional
            && !self.role.next(old, false).takes_over()
        {
            // A write or a member that was just admitted must reach the log first.
            self.hold(CHECKING.into());
            sleep(TICK).await;
            let Ok(exist) = self.writes.exist(self.admin.context()) else { return };
            has_writes = exist;
        }
        let role = if is_on_its_own(&self.admin) {
            self.role.next(old, has_writes)
        } else {
            adopted(&self.admin, self.role)
        };
        self.publish(|findings| findings.running = search.running());
        self.enter(role);
        if role.is_rehearsal() {
            self.stand_back(search);
        }
    }

    /// Takes a role and records it. The node serves in place of the old cluster only once that is durable.
    fn enter(&mut self, role: Role) {
        self.role = role;
        let text = role.to_marker(self.cluster_id, &self.own_address());
        if role != Role::Unreadable && self.recorded.as_ref() != Some(&text) {
            match Marker::RECOVERED.write(&*self.disk, &text) {
                Ok(()) => self.recorded = Some(text),
                Err(error) => {
                    log::warn!("failed to record the result of the recovery, will retry: {error}")
                }
            }
        }
        let recorded = self
            .recorded
            .as_ref()
            .map(|it| Role::from_marker(it, self.cluster_id, &self.own_address()));
        if role.takes_over() && !recorded.is_some_and(Role::takes_over) {
            return self
                .hold("this node cannot record the result of its recovery; check its disk".into());
        }
        self.publish(|findings| {
            findings.confirmed_for = (role == Role::Successor).then_some(self.cluster_id);
            findings.is_provisional = role == Role::Provisional;
            findings.is_rehearsal = role.is_rehearsal();
        });
        if role.takes_over() {
            self.admin.context().not_ready.withdraw(Cause::Recovery);
        }
    }

    /// Serves as a rehearsal, or refuses requests.
    fn stand_back(&self, search: &Search) {
        let running = search.running().join(", ");
        let state = match self.role {
            Role::Unreadable => {
                format!(
                    "may still run ({} is missing or unreadable)",
                    self.disk.locate(Marker::RECOVERED.name())
                )
            }
            Role::Rehearsal if running.is_empty() => "has had a quorum since".to_owned(),
            Role::Rehearsal => format!("still runs ({running})"),
            _ if search.rejections().is_empty() => {
                "has rejected its secret or certificate earlier".to_owned()
            }
            _ => format!("may still run, but cannot be asked ({})", search.rejections().join("; ")),
        };
        let cause = format!("this node was recovered from a cluster that {state}");
        if is_alone(&self.admin) && search.is_in_place_of_member() {
            let reason = format!(
                "{cause}, and has the address of one of its members. For a rehearsal, restart this node with other \
                 addresses. {TAKEOVER_REMEDY}"
            );
            if self.admin.context().not_ready.refuse(
                Cause::Recovery,
                self.cluster_id,
                reason.clone(),
            ) {
                log::error!("refusing all requests: {reason}");
            }
        } else if self.admin.context().not_ready.withdraw(Cause::Recovery) {
            log::warn!("{cause}, so it serves as a rehearsal. {TAKEOVER_REMEDY}");
        }
    }

    /// Refuses requests, unless other members depend on this one.
    fn hold(&self, reason: String) {
        if is_alone(&self.admin) {
            self.admin.context().not_ready.refuse(Cause::Recovery, self.admin.cluster_id(), reason);
        }
    }

    fn own_address(&self) -> String {
        (self.admin.context().peers.dialer().info)().raft_addr
    }

    fn publish(&self, change: impl FnOnce(&mut Findings)) {
        self.admin.context().recovery.findings.send_modify(change);
    }
}

/// Returns whether this node is the only member. One that has joined may still have a state with only the founder.
fn is_alone(admin: &Admin) -> bool {
    matches!(&admin.applied_members()[..], [only] if only.node_id == admin.own_id())
}

/// Returns whether the cluster has decided to be a successor, or a rehearsal.
fn decision(admin: &Admin) -> Option<bool> {
    admin.context().reader.snapshot().is_successor().ok().flatten()
}

/// Returns whether this node's role is still its own decision.
fn is_on_its_own(admin: &Admin) -> bool {
    is_alone(admin) && decision(admin).is_none()
}

/// Returns the role that follows from the state of the cluster.
fn adopted(admin: &Admin, role: Role) -> Role {
    if is_on_its_own(admin) { role } else { role.in_cluster(decision(admin)) }
}

/// Returns the new role when a client has written to a provisional node, or the cluster has decided otherwise.
async fn until_role_changes(admin: &Admin, writes: &mut ClientWrites, role: Role) -> Role {
    let mut applied = admin.context().applied.clone();
    loop {
        let adopted = adopted(admin, role);
        if adopted != role {
            return adopted;
        }
        if role == Role::Provisional && matches!(writes.exist(admin.context()), Ok(true)) {
            return Role::Successor;
        }
        // A provisional node must notice its first write at once. No other need look at every entry.
        if role != Role::Provisional {
            sleep(TICK).await;
        }
        if role == Role::Successor || applied.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
