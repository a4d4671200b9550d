//! The recovered node's side of a succession: it finds and records its [`Role`], and reports old members that still run.
//!
//! A node that does not take over keeps out of the old cluster's backup. If it is alone and has the address of an old member,
//! it also refuses requests, because they are meant for that cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::role::{NEXT_ADDRESS, Peers, Role, UNDECIDED};
use super::search::Search;
use crate::actors::membership::TICK;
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
const MAX_INTERVAL: Duration = Duration::from_secs(600);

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
pub(crate) fn begin_recovery(disk: &dyn Disk, state: &KvSnapshot) -> io::Result<()> {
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
    pub fn new(admin: Admin, disk: Arc<dyn Disk>, listed: Vec<String>) -> Confirmation {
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

    pub async fn run(mut self, callers: watch::Receiver<Option<PeerInfo>>) {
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
                () = until_written(&self.admin, &mut self.writes), if self.role == Role::Provisional => None,
                search = search => Some(search),
            };
            interval = MIN_INTERVAL;
            if self.cluster_id != self.admin.cluster_id() {
                self.load();
            } else if let Some(search) = search {
                self.conclude(&search).await;
                if matches!(self.role, Role::Successor | Role::Rehearsal | Role::Rejected)
                    && search.running().is_empty()
                {
                    interval =
                        (self.admin.uptime() / UPTIME_DIVISOR).clamp(MIN_INTERVAL, MAX_INTERVAL);
                }
            } else {
                self.enter(Role::Successor);
            }
        }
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
            self.admin.context().hindrance.withdraw(Cause::Recovery);
            return;
        }
        self.hold(CHECKING.into());
        self.writes = ClientWrites::default();
        self.read_role();
        if self.role == Role::Successor {
            self.enter(Role::Successor);
        }
        self.publish(|findings| {
            findings.is_rehearsal = matches!(self.role, Role::Rehearsal | Role::Rejected)
        });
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
        let (old, peers) = (search.old_cluster(), search.peers(self.admin.has_bootstrapped()));
        let mut has_writes = false;
        if self.role == Role::Provisional && !self.role.next(old, peers, false).takes_over() {
            // A write that was just admitted must reach the log first.
            self.hold(CHECKING.into());
            sleep(TICK).await;
            let Ok(exist) = self.writes.exist(self.admin.context()) else { return };
            has_writes = exist;
        }
        let role = self.role.next(old, peers, has_writes);
        self.publish(|findings| {
            findings.running = search.running();
            // A node may have joined a real successor while the old cluster was back.
            let is_in_doubt =
                matches!(peers, Peers::None | Peers::Rehearsal) || !findings.running.is_empty();
            findings.is_rehearsal = !role.takes_over() && is_in_doubt;
        });
        self.enter(role);
        if !role.takes_over() {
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
        });
        if role.takes_over() {
            self.admin.context().hindrance.withdraw(Cause::Recovery);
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
        if self.is_alone() && search.is_in_place_of_member() {
            let reason = format!(
                "{cause}, and has the address of one of its members. For a rehearsal, restart this node with other \
                 addresses. {TAKEOVER_REMEDY}"
            );
            if self.admin.context().hindrance.refuse(
                Cause::Recovery,
                self.cluster_id,
                reason.clone(),
            ) {
                log::error!("refusing all requests: {reason}");
            }
        } else if self.admin.context().hindrance.withdraw(Cause::Recovery) {
            log::warn!("{cause}, so it serves as a rehearsal. {TAKEOVER_REMEDY}");
        }
    }

    /// Refuses requests, unless other members depend on this one.
    fn hold(&self, reason: String) {
        if self.is_alone() {
            self.admin.context().hindrance.refuse(Cause::Recovery, self.admin.cluster_id(), reason);
        }
    }

    /// Returns whether this node is the only member. One that has joined may still have a state with only the founder.
    fn is_alone(&self) -> bool {
        matches!(&self.admin.applied_members()[..], [only] if only.node_id == self.admin.own_id())
    }

    fn own_address(&self) -> String {
        (self.admin.context().peers.dialer().info)().raft_addr
    }

    fn publish(&self, change: impl FnOnce(&mut Findings)) {
        self.admin.context().node().recovery.findings.send_modify(change);
    }
}

async fn until_written(admin: &Admin, writes: &mut ClientWrites) {
    let mut applied = admin.context().applied.clone();
    while !matches!(writes.exist(admin.context()), Ok(true)) {
        if applied.changed().await.is_err() {
            std::future::pending().await
        }
    }
}
