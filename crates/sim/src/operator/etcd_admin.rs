//! The operator's calls of etcd's `Cluster` and `Maintenance` services.

use conuredb::etcd::proto::{
    DefragmentRequest, Member, MemberAddRequest, MemberAddResponse, MemberListRequest,
    MemberListResponse, MemberPromoteRequest, MemberRemoveRequest, MembersResponse,
    MoveLeaderRequest,
};
use prost::Message;
use tokio::time::{Duration, Instant, sleep};

use super::Operator;
use super::convergence::{CONVERGENCE_TIMEOUT, upgrade_outdated_nodes};
use crate::client::{MEMBERSHIP_TIMEOUT, admin, issue_admin_token};
use crate::environment::raft_addr;
use crate::features::{Choose, Feature};
use crate::grpc::{self, Status, code};
use crate::slow_links::adjust_deadline;

/// kubeadm's pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub async fn defragment(operator: Operator, name: String) {
    if call::<()>(&operator, &name, "Maintenance/Defragment", &DefragmentRequest {}).await.is_ok() {
        operator.findings.record_coverage("defragmented");
    }
}

pub async fn move_leader(operator: &Operator, to: &str) {
    let Some((leader, (target_id, _))) = operator.leader().zip(operator.incarnation(to)) else {
        return;
    };
    let _ =
        call::<()>(operator, &leader, "Maintenance/MoveLeader", &MoveLeaderRequest { target_id })
            .await;
}

/// The steps of kubeadm on one machine. Each is repeated through any member, and must succeed once the faults have ended.
pub struct Kubeadm {
    operator: Operator,
    name: String,
    peer_urls: Vec<String>,
    deadline: Instant,
}

impl Kubeadm {
    pub fn new(operator: &Operator, name: String, faults_end: Instant) -> Kubeadm {
        Kubeadm {
            operator: operator.clone(),
            peer_urls: vec![format!("http://{}", raft_addr(&name))],
            name,
            deadline: faults_end + adjust_deadline(&operator.world, 3 * CONVERGENCE_TIMEOUT),
        }
    }

    /// Adds a learner, starts its node, and promotes it.
    pub async fn join(self) {
        let Kubeadm { operator, name, .. } = &self;
        self.repeat("add", async || self.add().await).await;
        sleep(Duration::from_millis(operator.world.random.below(1_500))).await;
        operator.names.borrow_mut().push(name.clone());
        operator.take_down(name, false, Duration::ZERO);
        self.repeat("promote", async || self.promote().await).await;
    }

    /// Tries once to remove the member. If that succeeds, deletes its data and joins again.
    pub async fn reset_and_join(self) {
        let Kubeadm { operator, name, .. } = &self;
        let Ok(Some(Member { id, .. })) = self.find().await else { return };
        operator.removals.note_request(name);
        if self.call::<MembersResponse>("Remove", &MemberRemoveRequest { id }).await.is_err() {
            return operator.removal_deadline.set(Some(Instant::now() + MEMBERSHIP_TIMEOUT));
        }
        if matches!(self.find().await, Ok(Some(member)) if member.id == id) {
            self.violation("is listed after its removal");
        }
        // Another change may have brought the node back, or retired it.
        if operator.incarnation(name).is_some_and(|(own, _)| own == id)
            && operator.names().contains(name)
        {
            operator.names.borrow_mut().retain(|other| other != name);
            operator.wipe(name);
            operator.findings.record_coverage("kubeadm_removed_member");
            self.join().await;
        }
    }

    async fn add(&self) -> Result<(), Status> {
        if self.find().await?.is_none() {
            let request = MemberAddRequest { peer_urls: self.peer_urls.clone(), is_learner: true };
            let added = self.call::<MemberAddResponse>("Add", &request).await?.member;
            if !added.as_ref().is_some_and(|it| {
                it.is_learner && it.name.is_empty() && it.peer_urls == self.peer_urls
            }) {
                self.violation(format_args!("was added as {added:?}"));
            }
        }
        Ok(())
    }

    async fn promote(&self) -> Result<(), Status> {
        let Kubeadm { operator, name, .. } = self;
        upgrade_outdated_nodes(operator);
        let Some(Member { id, is_learner: true, .. }) = self.find().await? else { return Ok(()) };
        match self.call::<MembersResponse>("Promote", &MemberPromoteRequest { id }).await {
            Ok(response) if response.members.iter().any(|it| it.id == id && it.is_learner) => {
                self.violation("is a learner after its promotion");
            }
            Ok(_) => operator.findings.record_coverage("kubeadm_promoted_member"),
            Err(status)
                if status.message.contains("pending")
                    && operator.features.has(Feature::OddVoters) => {}
            Err(_) if !operator.names().contains(name) => {}
            Err(status) => return Err(status),
        }
        Ok(())
    }

    /// Returns the member with this machine's URL.
    async fn find(&self) -> Result<Option<Member>, Status> {
        let request = MemberListRequest { linearizable: true };
        let mut members = self.call::<MemberListResponse>("List", &request).await?.members;
        members.retain(|member| member.peer_urls == self.peer_urls);
        if members.len() > 1 {
            self.violation(format_args!("is listed more than once: {members:?}"));
        }
        Ok(members.pop())
    }

    async fn repeat(&self, step: &str, attempt: impl AsyncFn() -> Result<(), Status>) {
        while let Err(status) = attempt().await {
            if Instant::now() > self.deadline {
                return self.violation(format_args!(
                    "cannot join, because `member {step}` fails with {status}"
                ));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn call<A: Message + Default>(
        &self,
        verb: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        let node = self.operator.world.random.pick(&self.operator.names());
        call(&self.operator, &node, &format!("Cluster/Member{verb}"), request).await
    }

    fn violation(&self, problem: impl std::fmt::Display) {
        self.operator.findings.violation(&self.operator.world, format!("{} {problem}", self.name));
    }
}

async fn call<A: Message + Default>(
    operator: &Operator,
    node: &str,
    method: &str,
    request: &impl Message,
) -> Result<A, Status> {
    let (world, path) = (&operator.world, format!("/etcdserverpb.{method}"));
    let result = grpc::unary(world, node, &admin(), &path, request, Duration::ZERO).await;
    world.trace(format_args!("{method} at {node}: {:?}", result.as_ref().map(drop)));
    match &result {
        Err(Status { code: code::UNAUTHENTICATED, .. }) => issue_admin_token(world, node).await,
        Err(
            status @ Status {
                code: code::UNKNOWN | code::INTERNAL | code::INVALID_ARGUMENT, ..
            },
        ) => {
            operator.findings.violation(world, format!("{method} at {node} failed with {status}"));
        }
        _ => {}
    }
    result
}
